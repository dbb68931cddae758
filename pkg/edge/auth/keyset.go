package auth

import (
	"crypto"
	"crypto/sha256"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/MicahParks/jwkset"
	"github.com/golang-jwt/jwt/v5"
)

// errNoKeys is the error for a well-formed key set that cannot verify any token.
var errNoKeys = errors.New("the JWK set contains no public key for signatures")

// fingerprint identifies a signing key across fetches. Its kid alone would not, because an issuer may reuse that.
type fingerprint [sha256.Size]byte

// signingKey is a public key of an issuer.
type signingKey struct {
	fingerprint fingerprint
	kid, alg    string // either may be empty
	public      crypto.PublicKey
}

// keySet holds the signing keys of one issuer.
type keySet []signingKey

// parseKeySet parses a JWK set. As RFC 7517, section 5, recommends, it skips the keys that it cannot use.
func parseKeySet(data []byte) (keySet, error) {
	var document struct {
		Keys []json.RawMessage `json:"keys"`
	}
	if err := json.Unmarshal(data, &document); err != nil || document.Keys == nil {
		return nil, errors.New(`not a JWK set, which is a JSON object with the list "keys"`)
	}
	var set keySet
	for _, raw := range document.Keys {
		jwk, err := jwkset.NewJWKFromRawJSON(raw, jwkset.JWKMarshalOptions{}, jwkset.JWKValidateOptions{})
		if err != nil || jwk.Marshal().USE == jwkset.UseEnc {
			continue
		}
		der, err := x509.MarshalPKIXPublicKey(jwk.Key())
		if err != nil {
			continue
		}
		key := signingKey{kid: jwk.Marshal().KID, alg: jwk.Marshal().ALG.String(), public: jwk.Key()}
		key.fingerprint = sha256.Sum256(fmt.Appendf(der, "%q%q", key.kid, key.alg))
		set = append(set, key)
	}
	if len(set) == 0 {
		return nil, errNoKeys
	}
	return set, nil
}

func (s keySet) contains(f fingerprint) bool {
	return slices.ContainsFunc(s, func(k signingKey) bool { return k.fingerprint == f })
}

// verify checks the signature of a token, and returns the key that made it.
func (s keySet) verify(token *jwt.Token) (fingerprint, error) {
	signed := token.Raw[:strings.LastIndexByte(token.Raw, '.')]
	kid, _ := token.Header["kid"].(string)
	problem := "the token is not signed with a known key"
	for _, k := range s {
		if kid != "" && k.kid != kid {
			continue
		}
		if (k.alg == "" || k.alg == token.Method.Alg()) && token.Method.Verify(signed, token.Signature, k.public) == nil {
			return k.fingerprint, nil
		}
		problem = "the token's signature is invalid"
	}
	return fingerprint{}, unauthenticated("%s", problem)
}
