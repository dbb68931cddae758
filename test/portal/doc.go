// Package portaltest tests the web portal in Chromium, against a running platform. With
// -screenshots DIR, the tests save the screenshots for docs/guide/portal.md.
package portaltest
