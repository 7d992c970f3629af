package setup

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	_ "embed"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"qserver/access"
	"qserver/access/authority"
	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/fspath"
	"qserver/internal/textfile"
)

// The setup directory has these files in addition to the nodeFiles.
const (
	bundleFile           = "bundle"
	queuesFile           = "queues.yaml"
	appEnvironmentFile   = "app.env"
	appPasswordFile      = "app.password"
	operatorPasswordFile = "operator.password"
	prometheusTokenFile  = "prometheus.token"
)

const (
	operatorUser = "operator"
	appUser      = "app"
)

var startingUsers = []struct{ name, permissions, tokenFile string }{
	{operatorUser, "all=*", operatorPasswordFile},
	{appUser, "put,take,maintain=*", appPasswordFile}, // frameworks store recurring jobs and clear queues
	{"prometheus", "count=*", prometheusTokenFile},
}

//go:embed queues.yaml
var startingQueues []byte

// directory is the path of the setup directory.
type directory string

func (d directory) path(name string) string { return filepath.Join(string(d), name) }

// StepsAfterEdit returns what the operator must do after a change to a setup directory's auth file, which no server
// reads. It returns "" for any other auth file.
func StepsAfterEdit(authFile string) string {
	path, err := filepath.Abs(authFile)
	dir := directory(filepath.Dir(path))
	if err != nil || filepath.Base(path) != usersFile || dir.lacks(bundleFile) || dir == configDir {
		return ""
	}

	if saved, err := dir.savedBundle(); err == nil && saved.Plan.Kubernetes != "" {
		return "run qserver init and apply " + secretsFile + ": see docs/init.md#on-kubernetes"
	}
	return "run qserver init and update each node: see docs/init.md#change-the-cluster"
}

// lacks reports whether the named file is missing from the directory.
func (d directory) lacks(name string) bool {
	_, err := os.Lstat(d.path(name))
	return errors.Is(err, fs.ErrNotExist)
}

// write creates or replaces a file in the directory. A new file is private, unless it is the CA's certificate or holds
// settings.
func (d directory) write(name string, content []byte) error {
	mode := fs.FileMode(0o600)
	if name == caFile || name == queuesFile || name == settingsFile {
		mode = 0o644 // scp keeps the mode, and every client needs the CA
	}
	return writeFile(d.path(name), content, mode, ownGroup)
}

// savedBundle returns the directory's bundle, or the zero bundle if it has none.
func (d directory) savedBundle() (*bundle, error) {
	if d.lacks(bundleFile) {
		return new(bundle), nil
	}

	file, err := os.Open(d.path(bundleFile))
	if err != nil {
		return nil, err
	}
	defer file.Close()

	setupBundle, err := readBundle(file)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file.Name(), err)
	}
	return setupBundle, nil
}

// saveBundle writes the bundle. With the first one, it hides the directory from git.
func (d directory) saveBundle(setupBundle *bundle) error {
	if d.lacks(bundleFile) && d.lacks(".gitignore") {
		if err := d.write(".gitignore", []byte("*\n")); err != nil {
			return err
		}
	}

	text, err := setupBundle.encode()
	if err != nil {
		return err
	}
	return d.write(bundleFile, text)
}

// create fills a missing or empty setup directory with starting settings, users, a CA and the cluster's secret, and
// reports whether it did. It leaves any other directory alone, even if its secret is lost, because the nodes would not
// know a new one.
func (d directory) create() (created bool, err error) {
	if err := fspath.MkdirAll(string(d), 0o700); err != nil {
		return false, cli.WithCode(cli.ExitCreate, err)
	}

	entries, err := os.ReadDir(string(d))
	if err != nil {
		return false, err
	}
	if len(entries) > 0 {
		return false, nil
	}

	if err := os.Chmod(string(d), 0o700); err != nil {
		return false, err
	}

	queuesErr := d.write(queuesFile, startingQueues)
	usersErr := d.createUsers()
	caErr := d.createCA()
	if err := errors.Join(queuesErr, usersErr, caErr); err != nil {
		return false, err
	}

	// The secret comes last, as it marks the directory complete.
	secret := rand.Text() + rand.Text()
	return true, d.write(secretFile, []byte(secret+"\n"))
}

// createUsers gives each starting user a random token in a file of its own, and writes their hashes to the auth file.
func (d directory) createUsers() error {
	var users []byte
	for _, user := range startingUsers {
		token, hash := access.NewToken()
		if err := d.write(user.tokenFile, []byte(token+"\n")); err != nil {
			return err
		}
		users = fmt.Appendf(users, "%s:%s:%s\n", user.name, hash, user.permissions)
	}

	return d.write(usersFile, users)
}

// createCA generates a certificate authority, and saves its key and certificate in the directory.
func (d directory) createCA() error {
	cert, key, err := authority.Generate()
	if err != nil {
		return err
	}

	keyErr := d.write(caKeyFile, key)
	certErr := d.write(caFile, cert)
	return errors.Join(keyErr, certErr)
}

// buildBundle collects what each node needs: the plan, and the current users, CA, secret and shared settings of the
// setup directory. It fails if one of these files is missing or invalid. savedSettings stand in for a missing
// settingsFile.
func (d directory) buildBundle(setupPlan plan, savedSettings []string, out reporter) (*bundle, error) {
	setupBundle := bundle{Plan: setupPlan, Files: make(map[string][]byte)}
	for _, name := range nodeFiles {
		content, err := textfile.ReadBytes(d.path(name), textfile.MaxListSize)
		if errors.Is(err, fs.ErrNotExist) {
			err := fmt.Errorf("%s is missing: copy it from %s on a node, or choose an empty -dir for a new cluster",
				d.path(name), configDir)
			return nil, cli.WithCode(cli.ExitNoInput, err)
		}
		if err != nil {
			return nil, err
		}
		setupBundle.Files[name] = content
	}

	settings, err := d.readSettings(setupPlan, savedSettings)
	if err != nil {
		return nil, cli.WithCode(cli.ExitConfig, err)
	}
	setupBundle.Settings = settings

	if err := cmp.Or(setupBundle.validate(), setupBundle.checkCA(time.Now(), out)); err != nil {
		return nil, cli.WithCode(cli.ExitConfig, fmt.Errorf("%s: %w", d, err))
	}

	// Read the secret as a server would, only to check it.
	if _, err := remote.ReadSecret("cluster-secret-file", d.path(secretFile)); err != nil {
		return nil, err
	}
	return &setupBundle, nil
}

// addSettingsFile creates the file of shared settings if it is missing. saved are the settings of the directory's
// bundle, which the loss of the file must not remove from the nodes.
func (d directory) addSettingsFile(saved []string, out reporter) error {
	if !d.lacks(settingsFile) {
		return nil
	}

	if len(saved) > 0 {
		out.warn("%s was missing, and has the bundle's settings again; to remove a setting, delete its line",
			d.path(settingsFile))
	}
	return d.write(settingsFile, []byte(settingsExamples+joinLines(saved)))
}

// readSettings returns the directory's shared settings, as parseSettings does, or saved if their file is missing.
func (d directory) readSettings(setupPlan plan, saved []string) ([]string, error) {
	if d.lacks(settingsFile) {
		return saved, nil
	}

	path := d.path(settingsFile)
	text, err := textfile.ReadBytes(path, textfile.MaxConfigSize)
	if err != nil {
		return nil, err
	}
	return parseSettings(path, text, setupPlan)
}

// protectSecrets makes the secrets private that everyone can read. A shell creates such a file when the operator
// redirects a new password into it, and commands then refuse to use that password.
func (d directory) protectSecrets(out reporter) {
	for _, name := range []string{
		caKeyFile, usersFile, secretFile, bundleFile, secretsFile,
		appEnvironmentFile, appPasswordFile, operatorPasswordFile, prometheusTokenFile,
	} {
		info, err := os.Lstat(d.path(name))
		if err != nil || !info.Mode().IsRegular() {
			continue
		}

		const readableByOthers = 0o004
		if info.Mode()&readableByOthers == 0 {
			continue
		}
		if err := os.Chmod(d.path(name), 0o600); err != nil {
			out.warn("other users can read a secret: %v", err)
		}
	}
}

// checkPasswords warns if a password that qserver init has saved in the setup directory no longer matches the auth file
// there. It skips a password whose file or user has been removed.
func (d directory) checkPasswords(ctx context.Context, out reporter) error {
	accounts, err := access.Open(d.path(usersFile))
	if err != nil {
		return err
	}

	for _, user := range startingUsers {
		content, err := textfile.Read(d.path(user.tokenFile))
		if err != nil {
			continue
		}
		if _, exists := accounts.User(user.name); !exists {
			continue
		}

		const noAddress = ""
		password := string(textfile.FirstLine(content))
		_, err = accounts.Login(ctx, noAddress, user.name, password)
		if errors.Is(err, access.ErrWrongLogin) {
			out.warn("%s is no longer the password of %s: see docs/init.md#change-the-users",
				d.path(user.tokenFile), user.name)
		}
	}
	return nil
}

// updateAppEnvironment writes the file of environment variables, such as QSERVER_URL, with which applications connect
// to the hosts of next. A file that differs from what the previous plan would produce counts as edited, and is kept
// with a warning.
func (d directory) updateAppEnvironment(previous, next plan, out reporter) error {
	path := d.path(appEnvironmentFile)
	content, err := textfile.Read(d.path(appPasswordFile))
	if err != nil {
		out.warn("%s was not updated: %v", path, err)
		return nil
	}

	password := string(textfile.FirstLine(content))
	login := url.UserPassword(appUser, password).String()
	wanted := next.appEnvironment(login)

	current, exists, err := readIfExists(path)
	if err != nil {
		return err
	}
	if bytes.Equal(current, wanted) {
		return nil
	}

	edited := exists && !bytes.Equal(current, previous.appEnvironment(login))
	if edited {
		out.warn("kept %s, because it or %s was edited; to get a current one, remove it and repeat this command",
			path, appPasswordFile)
		return nil
	}
	return d.write(appEnvironmentFile, wanted)
}
