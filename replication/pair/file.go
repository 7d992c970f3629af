package pair

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
)

// ReadPartners reads a file with the result of Encode. A damaged file counts as missing, because it holds no job.
func ReadPartners(path string) (partners Partners, found bool, err error) {
	content, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return Partners{}, false, err
	}

	if json.Unmarshal(content, &partners) != nil {
		return Partners{}, false, nil
	}
	return partners, true, nil
}

// Encode returns the content of the file that stores p.
func (p *Partners) Encode() []byte {
	content, _ := json.Marshal(p) // it has only strings and numbers
	return append(content, '\n')
}
