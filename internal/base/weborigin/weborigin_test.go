package weborigin

import "testing"

func TestValid(t *testing.T) {
	for text, want := range map[string]bool{
		"https://game.example": true, "http://localhost:8080": true, "": false, "*": false, "game.example": false,
		"https://game.example/": false, "https://": false, "https://game.example?x": false, "https://a b": false,
	} {
		if Valid(text) != want {
			t.Errorf("%q: %v", text, !want)
		}
	}
}

func TestLocal(t *testing.T) {
	for host, want := range map[string]bool{
		"localhost": true, "LocalHost:80": true, "game.localhost:80": true, "127.0.0.1": true, "127.1.2.3:80": true,
		"[::1]": true, "[::1]:80": true, "ops.example": true, "OPS.example:80": true,
		"": false, "evil.example": false, "evil.example:80": false, "192.0.2.1": false, "0.0.0.0:80": false,
		"evillocalhost": false, "localhost.evil.example": false, "127.0.0.1.evil.example": false, "[2001:db8::1]:80": false,
	} {
		if Local(host, "ops.example") != want {
			t.Errorf("%q: %v", host, !want)
		}
	}
}
