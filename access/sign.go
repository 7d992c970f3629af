package access

import (
	"crypto/hmac"
	"crypto/sha256"
)

// Sign returns a MAC of message that also depends on the user's name and on the stored hash of its password or token.
// A new password therefore invalidates it, even if the user was deleted and created again.
func (u User) Sign(key []byte, message string) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(u.Name + "\x00" + u.hash + "\x00" + message)) // names and hashes have no NUL
	return mac.Sum(nil)
}
