package edge

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// rawBytes is a gRPC codec that passes bytes through unchanged.
type rawBytes struct{}

func (rawBytes) Name() string { return "proto" }

func (rawBytes) Marshal(v any) ([]byte, error) { return *v.(*[]byte), nil }

func (rawBytes) Unmarshal(data []byte, v any) error {
	*v.(*[]byte) = bytes.Clone(data)
	return nil
}

// surface returns the descriptors of all methods that edges serve.
func surface() (out []protoreflect.MethodDescriptor) {
	protoregistry.GlobalFiles.RangeFiles(func(fd protoreflect.FileDescriptor) bool {
		if p := fd.Package(); p != "rpg.v1" && p != "rkcy.admin.v1" && p != "rkcy.edge.v1" {
			return true
		}
		for i := range fd.Services().Len() {
			for m := range fd.Services().Get(i).Methods().Len() {
				out = append(out, fd.Services().Get(i).Methods().Get(m))
			}
		}
		return true
	})
	slices.SortFunc(out, func(a, b protoreflect.MethodDescriptor) int {
		return strings.Compare(string(a.FullName()), string(b.FullName()))
	})
	return out
}

// words lists values for string fields. Many are valid, so that requests get past the first check.
var words = []string{
	"", "c1", "c2", "p", "character", "player", "main", "why", "prepared", "dead-letter", "1", "-1", "%", "..", "a/b",
	strings.Repeat("x", 600), "\u0000", "ü\u202e",
}

// anyMessage returns a random message of type d.
func anyMessage(rng *rand.Rand, d protoreflect.MessageDescriptor, depth int) *dynamicpb.Message {
	m := dynamicpb.NewMessage(d)
	for i := range d.Fields().Len() {
		fd := d.Fields().Get(i)
		if rng.IntN(2) == 0 || depth == 0 && fd.Message() != nil {
			continue
		}
		switch {
		case fd.IsMap():
			at := m.Mutable(fd).Map()
			at.Set(anyValue(rng, fd.MapKey(), depth-1).MapKey(), anyValue(rng, fd.MapValue(), depth-1))
		case fd.IsList():
			list := m.Mutable(fd).List()
			for range rng.IntN(4) {
				list.Append(anyValue(rng, fd, depth-1))
			}
		default:
			m.Set(fd, anyValue(rng, fd, depth-1))
		}
	}
	return m
}

func anyValue(rng *rand.Rand, fd protoreflect.FieldDescriptor, depth int) protoreflect.Value {
	number := []int64{0, 1, -1, 2, 100, math.MaxInt32, math.MinInt32, math.MaxInt64, math.MinInt64, rng.Int64()}[rng.IntN(10)]
	switch fd.Kind() {
	case protoreflect.BoolKind:
		return protoreflect.ValueOfBool(rng.IntN(2) == 0)
	case protoreflect.EnumKind:
		return protoreflect.ValueOfEnum(protoreflect.EnumNumber(rng.IntN(6) - 1))
	case protoreflect.Int32Kind, protoreflect.Sint32Kind, protoreflect.Sfixed32Kind:
		return protoreflect.ValueOfInt32(int32(number))
	case protoreflect.Uint32Kind, protoreflect.Fixed32Kind:
		return protoreflect.ValueOfUint32(uint32(number))
	case protoreflect.Int64Kind, protoreflect.Sint64Kind, protoreflect.Sfixed64Kind:
		return protoreflect.ValueOfInt64(number)
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		return protoreflect.ValueOfUint64(uint64(number))
	case protoreflect.FloatKind:
		return protoreflect.ValueOfFloat32(float32(number))
	case protoreflect.DoubleKind:
		return protoreflect.ValueOfFloat64([]float64{math.NaN(), math.Inf(1), float64(number)}[rng.IntN(3)])
	case protoreflect.StringKind:
		return protoreflect.ValueOfString(words[rng.IntN(len(words))])
	case protoreflect.BytesKind:
		return protoreflect.ValueOfBytes([]byte(words[rng.IntN(len(words))] + "\xff"))
	default:
		return protoreflect.ValueOfMessage(anyMessage(rng, fd.Message(), max(depth, 0)))
	}
}

// strange lists the codes that indicate a server bug.
var strange = []codes.Code{codes.Internal, codes.Unknown, codes.DataLoss}

// FuzzSurface calls every method with random and corrupted messages, over gRPC and HTTP. Every
// response must be well formed, and none may be an internal error.
func FuzzSurface(f *testing.F) {
	methods := surface()
	if len(methods) < 20 {
		f.Fatalf("%d methods", len(methods))
	}
	for i := range methods {
		f.Add(uint16(i), uint64(i), uint8(0))
		f.Add(uint16(i), uint64(i+1000), uint8(3))
	}
	w := rpgtest.NewSagaPlatform(f)
	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	conn, err := grpc.NewClient(p.GRPC, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		f.Fatal(err)
	}
	f.Cleanup(func() { _ = conn.Close() })
	f.Cleanup(func() { // check that the platform still works after the fuzzing
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if _, err := p.CreateCharacter(ctx, &rpgv1.CreateCharacterRequest{
			Character: &rpgv1.Character{Id: "last", PlayerId: "p", Fullname: "last"},
		}); err != nil {
			f.Error(err)
		}
	})
	// Check that most methods are really served. Skip the check if this process made few calls,
	// because a fuzzing worker runs only some of the seeds.
	there, calls := map[protoreflect.FullName]bool{}, 0
	f.Cleanup(func() {
		if calls >= 2*len(methods) && len(there) < len(methods)/2 {
			f.Errorf("of %d methods only %d are served", len(methods), len(there))
		}
	})
	f.Fuzz(func(t *testing.T, number uint16, seed uint64, flips uint8) {
		m := methods[int(number)%len(methods)]
		rng := rand.New(rand.NewPCG(seed, uint64(number)))
		in := anyMessage(rng, m.Input(), 3)
		raw, err := proto.Marshal(in)
		if err != nil {
			t.Fatal(err)
		}
		for range flips {
			if len(raw) == 0 {
				break
			}
			raw[rng.IntN(len(raw))] ^= byte(1 << rng.IntN(8))
		}
		calls++
		if callRaw(t, conn, m, raw) != codes.Unimplemented {
			there[m.FullName()] = true
		}
		callHTTP(t, p.HTTP, m, in, rng, flips)
	})
}

// callRaw calls a method with a raw request, and returns the status code.
func callRaw(t *testing.T, conn *grpc.ClientConn, m protoreflect.MethodDescriptor, raw []byte) codes.Code {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	name := fmt.Sprintf("/%s/%s", m.Parent().FullName(), m.Name())
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, name, grpc.ForceCodec(rawBytes{}))
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	if err := stream.SendMsg(&raw); err != nil && !errors.Is(err, io.EOF) {
		t.Fatalf("%s: %v", name, err)
	}
	_ = stream.CloseSend()
	for {
		var out []byte
		err := stream.RecvMsg(&out)
		if errors.Is(err, io.EOF) {
			return codes.OK
		}
		if err != nil {
			s := status.Convert(err)
			if slices.Contains(strange, s.Code()) || !utf8.ValidString(s.Message()) {
				t.Errorf("%s with %x: %v", name, raw, err)
			}
			return s.Code()
		}
		if err := proto.Unmarshal(out, dynamicpb.NewMessage(m.Output())); err != nil {
			t.Errorf("%s response is not a valid %s: %v", name, m.Output().FullName(), err)
		}
	}
}

var pathField = regexp.MustCompile(`\{[^}]*\}`)

// callHTTP calls a method over HTTP, with the message as possibly corrupted JSON.
func callHTTP(t *testing.T, at string, m protoreflect.MethodDescriptor, in proto.Message, rng *rand.Rand, flips uint8) {
	t.Helper()
	rule, ok := proto.GetExtension(m.Options(), annotations.E_Http).(*annotations.HttpRule)
	if !ok || rule == nil {
		return
	}
	verb, path := http.MethodGet, rule.GetGet()
	for v, p := range map[string]string{
		http.MethodPost: rule.GetPost(), http.MethodPut: rule.GetPut(), http.MethodPatch: rule.GetPatch(),
		http.MethodDelete: rule.GetDelete(),
	} {
		if p != "" {
			verb, path = v, p
		}
	}
	path = pathField.ReplaceAllStringFunc(path, func(string) string {
		if s := words[rng.IntN(len(words))]; s != "" {
			return url.PathEscape(s)
		}
		return "c1"
	})
	body, err := protojson.Marshal(in)
	if err != nil {
		body = []byte(`{"` + err.Error() + `":1}`) // marshaling can fail, for example on a NaN in a Value
	}
	for range flips {
		if len(body) > 0 {
			body[rng.IntN(len(body))] ^= byte(1 << rng.IntN(7))
		}
	}
	if verb == http.MethodGet {
		path += "?" + url.QueryEscape(words[rng.IntN(len(words))]) + "=" + url.QueryEscape(words[rng.IntN(len(words))])
		body = nil
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, verb, at+path, bytes.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Content-Type", "application/json")
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		if ctx.Err() == nil {
			t.Errorf("%s %s: %v", verb, path, err)
		}
		return
	}
	defer func() { _ = resp.Body.Close() }()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return // a stream reached its timeout
	}
	if resp.StatusCode >= 500 && resp.StatusCode != http.StatusServiceUnavailable &&
		resp.StatusCode != http.StatusGatewayTimeout && resp.StatusCode != http.StatusNotImplemented {
		t.Errorf("%s %s with %s: %d %s", verb, path, body, resp.StatusCode, text)
	}
	for line := range bytes.Lines(text) {
		if len(text) < 1<<20 && !json.Valid(text) && !json.Valid(line) {
			t.Errorf("%s %s: the response is not JSON: %.300s", verb, path, text)
			break
		}
	}
}
