package publichttp

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func post(ctx context.Context, client *http.Client, url string) (status int, _ error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, nil)
	if err != nil {
		return 0, err
	}
	response, err := client.Do(request)
	if err != nil {
		return 0, err
	}
	return response.StatusCode, response.Body.Close()
}

func TestClientRefusesLoopback(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("a request has arrived") }))
	defer server.Close()
	for _, url := range []string{server.URL, strings.Replace(server.URL, "127.0.0.1", "[::ffff:127.0.0.1]", 1)} {
		if _, err := post(t.Context(), NewClient(), url); err == nil || !strings.Contains(err.Error(), "is not a public address") {
			t.Errorf("%s: %v", url, err)
		}
	}
}

func TestClientFollowsNoRedirect(t *testing.T) {
	server := httptest.NewServer(http.RedirectHandler("/elsewhere", http.StatusTemporaryRedirect))
	defer server.Close()
	client := NewClient()
	client.Transport = server.Client().Transport
	if status, err := post(t.Context(), client, server.URL); status != http.StatusTemporaryRedirect || err != nil {
		t.Errorf("got %d, %v", status, err)
	}
}

func TestWhichAddressesArePublic(t *testing.T) {
	for want, addresses := range map[bool]string{
		true: "203.0.113.1 2001:db8::1",
		false: "10.0.0.1 169.254.169.254 100.100.100.200 168.63.129.16 192.0.0.192 198.18.0.1 240.0.0.1 " +
			"64:ff9b::10.0.0.1 2002:a00:1:: ::10.0.0.1 fd00:ec2::254 fec0::1 127.0.0.1 ::1 0.0.0.0 ::",
	} {
		for address := range strings.FieldsSeq(addresses) {
			if isPublic(netip.MustParseAddr(address)) != want {
				t.Errorf("%s is public: %v", address, !want)
			}
		}
	}
}

func TestClientHangsUpOnSilentServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := NewClient()
		own, server := net.Pipe()
		defer server.Close()
		client.Transport.(*http.Transport).DialContext = func(context.Context, string, string) (net.Conn, error) { return own, nil }
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, _ = post(ctx, client, "https://silent.example")
		_ = server.SetReadDeadline(time.Now().Add(time.Minute))
		if _, err := io.Copy(io.Discard, server); err != nil {
			t.Errorf("the connection is still open: %v", err)
		}
	})
}
