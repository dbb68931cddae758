package main

import (
	"context"
	"crypto/ed25519"
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// tokenIssuer is the issuer of the users' tokens.
const tokenIssuer = "bench"

// insertOwned inserts $1 characters, and a player for each. User i, whose subject is characterID(i), owns the character and
// the player with that id.
const insertOwned = `WITH users AS (SELECT '00000000-0000-7000-8000-' || lpad(i::text, 12, '0') AS id
    FROM generate_series(0, $1::bigint - 1) AS i),
players AS (INSERT INTO player (id, username, active, limits_id, owner, rkcy_version, rkcy_time) SELECT id, id, true, '', '` +
	tokenIssuer + `|' || id, 1, now() FROM users)
INSERT INTO character (id, player_id, fullname, active, currency, owner, rkcy_version, rkcy_time)
SELECT id, id, 'Character', true, '{"gold":"1000000000"}', '` + tokenIssuer + `|' || id, 1, now() FROM users`

// userCall sends one request for a user. If staff is true, the user's token has a staff role.
type userCall func(ctx context.Context, conn grpc.ClientConnInterface, user int, staff bool, rnd *rand.Rand) error

// rules measures the cost of the visibility rules. The same users send the same requests to one node, with tokens that
// differ only in their role.
func (r deployer) rules(ctx context.Context) (err error) {
	n, jwks := r.o.Characters, filepath.Join(r.dir, "jwks.json")
	tokens, err := issueTokens(jwks, n)
	if err != nil {
		return err
	}
	d, err := r.deploy(ctx, wlRules, dataset{app: appRPG, rows: n, insert: insertOwned},
		func(c *nodeConfig) { c.JWKS = jwks })
	if err != nil {
		return err
	}
	defer d.close(ctx, &err)
	if err := d.resize(1); err != nil {
		return err
	}
	if err := d.preloaded(ctx, 2*n); err != nil {
		return err
	}
	as := func(staff bool, c userCall) call {
		return func(ctx context.Context, conn grpc.ClientConnInterface, rnd *rand.Rand) error {
			user := rnd.IntN(n)
			return c(metadata.AppendToOutgoingContext(ctx, "authorization", tokens[staff][user]), conn, user, staff, rnd)
		}
	}
	if err := r.warmBroker(ctx, d, as(true, updateOwnPlayer)); err != nil {
		return err
	}
	for _, w := range []struct {
		name string
		call userCall
	}{{"update own", updateOwnPlayer}, {"read own", readOwnCharacter}, {"direct read, masked", readOtherCharacter(n)}} {
		var rate, cpu []float64
		for round := range r.o.Rounds {
			cells := map[bool]cell{}
			for _, staff := range []bool{round%2 == 0, round%2 == 1} { // neither side is always first
				cells[staff], err = d.cell(ctx, w.name+choose(staff, ", staff", ", end user"), hotInFlight, as(staff, w.call))
				if err != nil {
					return err
				}
			}
			rate, cpu = append(rate, cells[false].Rate/cells[true].Rate), append(cpu, cells[false].Node.CPUPer/cells[true].Node.CPUPer)
		}
		r.record(ratio{Name: w.name + ", end user: rate / staff", Target: 0.95}, rate...)
		r.record(ratio{Name: w.name + ", end user: node's CPU / staff", Less: true}, cpu...)
	}
	return nil
}

// issueTokens writes a new key set to a file. It returns the Authorization headers of n users, as staff (true) and as end
// users (false).
func issueTokens(jwks string, n int) (map[bool][]string, error) {
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	tokens := map[bool][]string{}
	for staff, role := range map[bool]string{true: "submitter", false: "player"} {
		for i := range n {
			token := jwt.NewWithClaims(jwt.SigningMethodEdDSA, jwt.MapClaims{
				"iss": tokenIssuer, "sub": characterID(i), "aud": platformName, "role": role, "exp": time.Now().Add(24 * time.Hour).Unix(),
			})
			token.Header["kid"] = platformName
			signed, err := token.SignedString(private)
			if err != nil {
				return nil, err
			}
			tokens[staff] = append(tokens[staff], "Bearer "+signed)
		}
	}
	set := fmt.Appendf(nil, `{"keys": [{"kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "kid": %q, "x": %q}]}`,
		platformName, base64.RawURLEncoding.EncodeToString(public))
	return tokens, os.WriteFile(jwks, set, 0o600)
}

// updateOwnPlayer is the cheapest write whose ownership is checked: a function with one command on one instance.
func updateOwnPlayer(ctx context.Context, conn grpc.ClientConnInterface, user int, _ bool, rnd *rand.Rand) error {
	_, err := rpgv1.NewRpgServiceClient(conn).UpdatePlayer(ctx, &rpgv1.UpdatePlayerRequest{
		Player:     &rpgv1.Player{Id: characterID(user), Active: rnd.IntN(2) == 0},
		UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"active"}},
	})
	return err
}

// readOwnCharacter reads through the application's service.
func readOwnCharacter(ctx context.Context, conn grpc.ClientConnInterface, user int, _ bool, _ *rand.Rand) error {
	c, err := rpgv1.NewRpgServiceClient(conn).ReadCharacter(ctx, &rpgv1.ReadCharacterRequest{Id: characterID(user)})
	if err == nil && c.GetCurrency() == nil {
		err = fmt.Errorf("the owner of character %q cannot see its money", c.GetId())
	}
	return err
}

// readOtherCharacter returns a direct read of another of n users' characters, which only staff see in full.
func readOtherCharacter(n int) userCall {
	return func(ctx context.Context, conn grpc.ClientConnInterface, user int, staff bool, rnd *rand.Rand) error {
		out, err := edgev1.NewReadServiceClient(conn).Read(ctx, &edgev1.ReadRequest{
			Concern: concernName, Keys: []string{characterID(otherThan(rnd, n, user))}, Consistency: edgev1.Consistency_CONSISTENCY_SESSION,
		})
		if err != nil {
			return err
		}
		var c rpgv1.Character
		if result := out.GetResults()[0]; result.GetInstance().UnmarshalTo(&c) != nil || (c.GetCurrency() != nil) != staff {
			return fmt.Errorf("a direct read (staff: %t) returned %v", staff, result)
		}
		return nil
	}
}
