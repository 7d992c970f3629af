package setup

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"

	"qserver/access"
	"qserver/cmd/qserver/cli"
	"qserver/internal/authority"
	"qserver/internal/textfile"
)

// These files have the same names in the setup directory, in the bundle and on a node.
const (
	caFile     = "ca.pem"
	caKeyFile  = "ca-key.pem"
	usersFile  = "users"
	secretFile = "secret"
)

var nodeFiles = []string{caFile, caKeyFile, usersFile, secretFile}

// bundle is everything that a node needs. It is stored as JSON followed by its SHA-256, in a PEM block, so that it
// survives a password manager, the clipboard and Windows line ends. Later releases must keep reading it.
type bundle struct {
	Plan  plan              `json:"plan"`
	Files map[string][]byte `json:"files"` // the nodeFiles
}

const (
	bundleType    = "QSERVER BUNDLE"
	maxBundleSize = 2 * textfile.MaxListSize
)

// encode returns the content of the bundle's file: a PEM block that holds its JSON, followed by the SHA-256 of that.
func (b *bundle) encode() ([]byte, error) {
	content, err := json.Marshal(b)
	if err != nil {
		return nil, err
	}

	sum := sha256.Sum256(content)
	block := &pem.Block{Type: bundleType, Bytes: append(content, sum[:]...)}
	return pem.EncodeToMemory(block), nil
}

// readBundle reads and validates a bundle. Its errors never quote the input, which may be a secret.
func readBundle(r io.Reader) (*bundle, error) {
	text, err := io.ReadAll(io.LimitReader(r, maxBundleSize))
	if err != nil {
		return nil, err
	}

	text = bytes.TrimSpace(textfile.DecodeLines(text))
	content, err := unwrapBundle(text)
	if err != nil {
		return nil, cli.WithCode(cli.ExitData, err)
	}

	var decoded bundle
	decoder := json.NewDecoder(bytes.NewReader(content))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&decoded); err != nil {
		return nil, cli.WithCode(cli.ExitData, errors.New("the bundle is from a newer qserver: upgrade this one"))
	}

	if err := decoded.validate(); err != nil {
		return &decoded, cli.WithCode(cli.ExitData, err)
	}
	return &decoded, nil
}

// unwrapBundle verifies a bundle, the file that qserver init prepares for the nodes, and returns its JSON. text is a
// PEM block that holds the JSON followed by its SHA-256.
func unwrapBundle(text []byte) ([]byte, error) {
	if len(text) == 0 {
		return nil, errors.New("the bundle is empty")
	}
	if !bytes.Contains(text, []byte(bundleType)) {
		return nil, errors.New("this is not a bundle, such as qserver-setup/bundle")
	}

	corrupt := errors.New("the bundle is truncated or corrupt: copy it again")
	block, _ := pem.Decode(text)
	if block == nil || len(block.Bytes) < sha256.Size {
		return nil, corrupt
	}

	content := block.Bytes[:len(block.Bytes)-sha256.Size]
	sum := sha256.Sum256(content)
	if !bytes.HasSuffix(block.Bytes, sum[:]) {
		return nil, corrupt
	}
	return content, nil
}

// validate refuses files that a server would not start with. They must not reach a node, where they are never replaced.
func (b *bundle) validate() error {
	hosts := b.Plan.withLoadBalancer(b.Plan.Hosts...)
	if _, err := parseHosts(hosts); err != nil {
		return err
	}

	for _, name := range nodeFiles {
		if len(bytes.TrimSpace(b.Files[name])) == 0 {
			return fmt.Errorf("the file %s is empty", name)
		}
	}

	caCert := textfile.DecodeLines(b.Files[caFile])
	caKey := textfile.DecodeLines(b.Files[caKeyFile])
	_, err := authority.Parse(caCert, caKey)
	if err != nil {
		return fmt.Errorf("%s with %s: %w", caFile, caKeyFile, err)
	}

	_, err = access.ParseFile(usersFile, b.Files[usersFile])
	return err
}
