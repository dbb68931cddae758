package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/pkg/service"
)

// openServices calls the Open function of each service. It returns the services with the routes that they have added.
func (s *Server) openServices(services []service.Definition) ([]service.Definition, error) {
	services = slices.Clone(services)
	host := service.Host{
		Runner: s.cfg.Runner, Reads: s.cfg.Reads, Logger: s.cfg.Logger, Now: s.cfg.Clock, DevelopmentDir: s.cfg.DevelopmentDir,
	}
	for i, d := range services {
		if d.Open == nil {
			continue
		}
		opened, err := d.Open(host)
		if err != nil {
			return nil, err
		}
		services[i].Routes = slices.Concat(d.Routes, opened.Routes)
		if opened.Run != nil {
			s.background = append(s.background, opened.Run)
		}
		if opened.Ready != nil {
			s.servicesReady = append(s.servicesReady, opened.Ready)
		}
		if opened.Tokens != nil {
			if err := s.addTokens(*opened.Tokens); err != nil {
				return nil, fmt.Errorf("tokens of the issuer %q: %w", opened.Tokens.Issuer, err)
			}
		}
	}
	return services, nil
}

// AwaitServices waits until all services are ready. It returns false if ctx is done first.
func (s *Server) AwaitServices(ctx context.Context) bool {
	for _, ready := range s.servicesReady {
		select {
		case <-ready:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

func (s *Server) addTokens(t service.Tokens) error {
	sameName := func(other service.Tokens) bool { return other.Issuer == t.Issuer }
	switch {
	case t.Issuer == "" || strings.Contains(t.Issuer, "|") || t.Prefix == "" && len(t.Cookies) == 0 || t.Verify == nil:
		return errors.New("they need an Issuer without \"|\", a Prefix or Cookies, and a Verify function")
	case slices.Contains(s.cfg.IssuerNames, t.Issuer) || slices.ContainsFunc(s.cfg.Tokens, sameName):
		return errors.New("another issuer has that name, so their users would not be distinct")
	}
	s.cfg.Tokens = append(s.cfg.Tokens, t)
	if s.cfg.Authenticator == nil { // otherwise everyone would have full access, with or without a token
		s.cfg.Authenticator = dispatch.NoStaff{}
	}
	return s.cfg.validateCluster() // it depends on the Authenticator
}

// HasOnlyTokens reports whether nothing but the tokens of its services identifies the server's callers.
func (s *Server) HasOnlyTokens() bool {
	_, only := s.cfg.Authenticator.(dispatch.NoStaff)
	return only
}

// startBackground starts the background work of the services. It outlasts ctx, because the requests that are draining may
// depend on it.
func (s *Server) startBackground(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	for _, run := range s.background {
		running.Go(func() { run(ctx) })
	}
	return func() {
		cancel()
		running.Wait()
	}
}
