package setup

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"

	"qserver/access"
	"qserver/access/authority"
	"qserver/cmd/qserver/cli"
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
	Files map[string][]byte `json:"files"` // the nodeFiles, and the historyFile

	// Settings are the shared settings, such as "sync: always". Release 1.6 refuses a bundle with a field that it does
	// not know, so it reads one without settings, and never installs a part of one with them.
	Settings []string `json:"settings,omitempty"`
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
	match := bundleBlock.FindStringSubmatch(withoutLayout(string(text)))
	if match == nil {
		return nil, corrupt
	}
	block, err := base64.StdEncoding.DecodeString(match[1])
	if err != nil || len(block) < sha256.Size {
		return nil, corrupt
	}

	content := block[:len(block)-sha256.Size]
	sum := sha256.Sum256(content)
	if !bytes.HasSuffix(block, sum[:]) {
		return nil, corrupt
	}
	return content, nil
}

// bundleBlock matches a bundle's PEM block after withoutLayout.
var bundleBlock = regexp.MustCompile(`-----BEGINQSERVERBUNDLE-----([^-]*)-----ENDQSERVERBUNDLE-----`)

// withoutLayout removes all white space, also where it is written as an escape such as \n. Shells, YAML files and
// secret stores join, indent and escape a bundle's lines.
func withoutLayout(text string) string {
	unescaped := strings.NewReplacer(`\n`, "", `\r`, "").Replace(text)
	return strings.Join(strings.Fields(unescaped), "")
}

// validate refuses files and settings that a server could not read.
func (b *bundle) validate() error {
	if len(b.Plan.Hosts) == 0 {
		return errors.New("the bundle has no hosts")
	}
	hosts := b.Plan.withLoadBalancer(b.Plan.Hosts...)
	if _, err := parseHosts(hosts); err != nil {
		return err
	}

	for _, name := range nodeFiles {
		if len(bytes.TrimSpace(b.Files[name])) == 0 {
			return fmt.Errorf("the file %s is empty", name)
		}
	}

	if _, err := b.parseCA(); err != nil {
		return err
	}
	if _, err := access.ParseFile(usersFile, b.Files[usersFile]); err != nil {
		return err
	}

	settings, err := parseSettings(settingsFile, []byte(joinLines(b.Settings)), b.Plan)
	if err != nil {
		return err
	}
	if !slices.Equal(settings, b.Settings) {
		return errors.New("the bundle's settings are not as qserver init writes them")
	}
	return nil
}

func (b *bundle) parseCA() (*authority.CA, error) {
	ca, err := authority.Parse(textfile.DecodeLines(b.Files[caFile]), textfile.DecodeLines(b.Files[caKeyFile]))
	if err != nil {
		return nil, fmt.Errorf("%s with %s: %w", caFile, caKeyFile, err)
	}
	return ca, nil
}

// checkCA refuses a CA whose certificates for the plan's hosts no client would accept, and warns if only some might.
// validate leaves this out, so that a setup directory's old bundle can still be read after its CA has expired.
func (b *bundle) checkCA(now time.Time, out reporter) error {
	ca, err := b.parseCA()
	if err != nil {
		return err
	}

	if err := ca.CheckUsable(now); err != nil {
		return fmt.Errorf("%s: %w; see docs/certificates.md#replace-the-ca", caFile, err)
	}
	if _, forbidden := ca.SplitNames(b.Plan.withLoadBalancer(b.Plan.Hosts...), now); len(forbidden) > 0 {
		return fmt.Errorf("the name constraints in %s forbid %s: use names that they permit, or another CA",
			caFile, strings.Join(forbidden, ", "))
	}

	if err := ca.CheckChain(now); err != nil {
		out.warn("%s: %v", caFile, err)
	}
	return nil
}
