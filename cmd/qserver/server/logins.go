package server

import (
	"errors"
	"maps"
	"net/http"
	"slices"

	"qserver/access"
	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
)

const loginsPath = "/api/v1/logins"

// serveLogins responds with each user's last login on this server or, in a cluster, on any node.
func (s *instance) serveLogins(w http.ResponseWriter, r *http.Request) {
	var reports []apitypes.Logins
	if s.cluster != nil {
		reports = s.cluster.OtherLogins(r.Context(), access.UserOf(r.Context()).Name)
	}
	reports = append(reports, s.ownLogins())

	httpjson.Write(w, http.StatusOK, mergeLogins(reports))
}

// loginsForPeer returns this node's logins to another node, which has authenticated the named user. It checks the
// permission again, because this node's accounts may be newer.
func (s *instance) loginsForPeer(name string) (apitypes.Logins, error) {
	if accounts := s.credentials.accounts; accounts != nil && name != access.Secret {
		user, exists := accounts.User(name)
		if !exists || !user.Permissions.MayAll(access.Manage, "" /* the prefix of every queue */) {
			return apitypes.Logins{}, errors.New("its -auth-file does not grant you manage=*")
		}
	}
	return s.ownLogins(), nil
}

// ownLogins reports the clients that logged in on this server. A master and its slaves do not ask each other, so each
// lists the others as missing.
func (s *instance) ownLogins() (report apitypes.Logins) {
	const reason = "it keeps its own records; ask it too"
	if master, _ := s.replica.following(); master != noMaster {
		report.Missing = append(report.Missing, apitypes.MissingServer{Server: "master " + master, Reason: reason})
	}
	for _, slave := range s.replica.master.Slaves() {
		report.Missing = append(report.Missing, apitypes.MissingServer{Server: "slave " + slave.Name, Reason: reason})
	}

	if s.credentials.accounts == nil {
		return report
	}
	for _, usage := range s.credentials.accounts.Usage() {
		login := apitypes.Login{User: usage.User, Open: usage.Open, KnownSinceMS: usage.Since.UnixMilli()}
		if !usage.LastLogin.IsZero() {
			login.LastLoginMS = usage.LastLogin.UnixMilli()
			login.From = usage.From
			login.LastUseMS = usage.LastUse.UnixMilli()
		}
		report.Users = append(report.Users, login)
	}
	return report
}

// mergeLogins combines the reports of several nodes. A user's record is complete only for the period that all of them
// cover, so KnownSinceMS is the latest of theirs.
func mergeLogins(reports []apitypes.Logins) apitypes.Logins {
	merged := apitypes.Logins{Users: []apitypes.Login{}, Missing: []apitypes.MissingServer{}}
	users := make(map[string]apitypes.Login)

	for _, report := range reports {
		for _, missing := range report.Missing {
			if !slices.Contains(merged.Missing, missing) { // several nodes may know the same slave
				merged.Missing = append(merged.Missing, missing)
			}
		}

		for _, login := range report.Users {
			others := users[login.User]
			if others.LastLoginMS > login.LastLoginMS {
				login.LastLoginMS = others.LastLoginMS
				login.From = others.From
			}
			login.Open += others.Open
			login.LastUseMS = max(login.LastUseMS, others.LastUseMS)
			login.KnownSinceMS = max(login.KnownSinceMS, others.KnownSinceMS)
			users[login.User] = login
		}
	}

	for _, name := range slices.Sorted(maps.Keys(users)) {
		merged.Users = append(merged.Users, users[name])
	}
	return merged
}
