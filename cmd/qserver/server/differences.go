package server

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"slices"
	"strings"

	"qserver/admin/metrics"
	"qserver/cmd/qserver/config"
	"qserver/internal/apitypes"
	"qserver/internal/textfile"
	"qserver/replication/cluster"
)

// updateShared records the settings, users and CAs that this node now uses, for comparison with the other nodes. The
// caller holds s.reloading, unless the server is still being created.
func (s *Server) updateShared() {
	secrets := map[string][]byte{cluster.SharedUsers: nil, cluster.SharedClientCAs: nil} // having none is compared too

	if accounts := s.credentials.accounts; accounts != nil {
		secrets[cluster.SharedUsers], secrets[cluster.SharedPasswords] = accounts.Digests()
	}

	// The CA of -tls-cert is not compared: its chain usually lacks the root, and the intermediates may rotate.
	certs := s.credentials.certificates
	if s.config.TLSIssuerCert != "" {
		if root, known := rootOf(certs.adminConfig()); known {
			secrets[cluster.SharedCA] = root
		}
	}

	if s.config.TLSCA != "" {
		digest, inUse := digestOfCAs(s.config.TLSCA, certs.clientCAs.Load().pool)
		if !inUse {
			digest = s.currentShared().Secrets[cluster.SharedClientCAs]
		}
		secrets[cluster.SharedClientCAs] = digest
	}

	s.shared.Store(&cluster.Shared{Settings: sharedSettings(s.config), Secrets: secrets})
}

// currentShared returns what updateShared has last recorded, if anything. It does not block.
func (s *Server) currentShared() cluster.Shared {
	if shared := s.shared.Load(); shared != nil {
		return *shared
	}
	return cluster.Shared{}
}

// sharedSettings returns the settings on which the nodes should agree.
func sharedSettings(cfg *config.Config) map[string]cluster.Setting {
	defaults := config.SharedDefaults()
	settings := make(map[string]cluster.Setting)
	for name, value := range cfg.Shared() {
		settings[name] = cluster.Setting{Value: value, Default: value == defaults[name]}
	}
	return settings
}

// rootOf returns the name and key ID of the CA at which the server's certificate chain ends, which clients must trust.
// Nodes with different intermediates of one root get the same result.
func rootOf(server *tls.Config) (root []byte, known bool) {
	chain, err := server.GetCertificate(&tls.ClientHelloInfo{})
	if err != nil {
		return nil, false
	}

	last, err := x509.ParseCertificate(chain.Certificate[len(chain.Certificate)-1])
	if err != nil {
		return nil, false
	}
	return slices.Concat(last.RawIssuer, last.AuthorityKeyId), true
}

// digestOfCAs returns a hash of the set of certificates in file. inUse is false unless they are those in loaded, as
// after a failed reload. The file is needed because a pool does not list its certificates.
func digestOfCAs(file string, loaded *x509.CertPool) (digest []byte, inUse bool) {
	text, err := textfile.Read(file)
	if err != nil {
		return nil, false
	}

	pool := x509.NewCertPool()
	var certs [][]byte
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if pool.AppendCertsFromPEM(pem.EncodeToMemory(block)) {
			certs = append(certs, block.Bytes)
		}
	}

	slices.SortFunc(certs, bytes.Compare)
	certs = slices.CompactFunc(certs, bytes.Equal)
	sum := sha256.Sum256(slices.Concat(certs...))
	return sum[:], pool.Equal(loaded)
}

const differenceAdvice = "the leader may be the outdated node, so run qserver init -node NODE -update on every " +
	"node, with the current bundle; on Kubernetes, apply the current secrets.yaml and finish the rollout; " +
	"if you do not use qserver init, correct the files or flags, and reload or restart"

// differenceProblems returns a problem for each member that differs from the leader.
func differenceProblems(status *cluster.Status) (problems []apitypes.Problem) {
	for _, member := range status.Members {
		texts := status.DifferencesOf(member.Address)
		if len(texts) == 0 {
			continue
		}

		list := strings.Join(texts, "; ")
		problems = append(problems, apitypes.Problem{
			Kind:    apitypes.ProblemDiffers,
			Level:   apitypes.LevelWarn,
			Server:  member.Address,
			Text:    fmt.Sprintf("%s differs from the leader %s: %s", member.Address, status.Leader, list),
			Advice:  differenceAdvice,
			Command: "qserver cluster",
		})
	}
	return problems
}

// differences returns how the other members differ from this server, if it leads a cluster.
func (s *instance) differences() (differences []metrics.Difference) {
	for _, difference := range s.statusIfLeading().Differences {
		differences = append(differences, metrics.Difference{
			Server:      difference.Address,
			Name:        difference.Name,
			Value:       difference.Value,
			LeaderValue: difference.LeaderValue,
		})
	}
	return differences
}
