//go:build e2e

package dashboard

import (
	"bytes"
	"image"
	"image/color"
	"image/draw"
	"image/png"
	"os"
	"path/filepath"

	"github.com/chromedp/chromedp"

	"qserver/e2e/support/golden"
)

// updatePicture saves a screenshot for the manual, if the tests run with -update.
func (b *browser) updatePicture(name string) {
	b.t.Helper()
	if !*golden.Update {
		return
	}

	picture, err := chromedp.Run(b.ctx, chromedp.CaptureScreenshot())
	if err == nil {
		picture, err = shrink(picture)
	}
	if err == nil {
		err = os.WriteFile(filepath.Join("../../docs/pictures", name+".png"), picture, 0o644)
	}
	if err != nil {
		b.t.Fatal(err)
	}
}

// shrink reduces a PNG to 32 colors, because the pictures are part of the binary.
func shrink(picture []byte) ([]byte, error) {
	full, err := png.Decode(bytes.NewReader(picture))
	if err != nil {
		return nil, err
	}
	reduced := image.NewPaletted(full.Bounds(), choosePalette(full, 32))
	draw.Draw(reduced, full.Bounds(), full, image.Point{}, draw.Src)

	var out bytes.Buffer
	err = (&png.Encoder{CompressionLevel: png.BestCompression}).Encode(&out, reduced)
	return out.Bytes(), err
}

// choosePalette repeatedly adds the color whose pixels have the largest total error.
func choosePalette(picture image.Image, size int) color.Palette {
	pixels := make(map[color.RGBA]int)
	for y := range picture.Bounds().Dy() {
		for x := range picture.Bounds().Dx() {
			pixels[color.RGBAModel.Convert(picture.At(x, y)).(color.RGBA)]++
		}
	}

	palette := color.Palette{color.RGBA{A: 255}}
	for len(palette) < size {
		worst, worstError := palette[0], 0
		for c, count := range pixels {
			near := palette.Convert(c).(color.RGBA)
			r, g, b := int(c.R)-int(near.R), int(c.G)-int(near.G), int(c.B)-int(near.B)
			if total := count * (r*r + g*g + b*b); total > worstError {
				worst, worstError = c, total
			}
		}
		palette = append(palette, worst)
	}
	return palette
}
