package main

import (
	"bytes"
	"fmt"
	"html"
)

// The colors of the charts.
const (
	colorBackground = "#10141c"
	colorGrid       = "#2a3140"
	colorBright     = "#eef1f6"
	colorDim        = "#aab3c2"
	colorGreen      = "#22d3a0"
	colorBlue       = "#7f9cf5"
	colorAmber      = "#f5b455"
	colorRed        = "#f87171"
)

// Attributes of a text.
const (
	bold     = ` font-weight="bold"`
	centered = ` text-anchor="middle"`
	toLeft   = ` text-anchor="end"`
)

// svg is a picture that is being drawn. It has its own background, so that it is readable on light and dark pages.
type svg struct{ b bytes.Buffer }

func newSVG(width, height int) *svg {
	s := &svg{}
	s.put(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="Helvetica, Arial, sans-serif">`, width, height)
	s.put(`<rect width="%d" height="%d" rx="8" fill="%s"/>`, width, height, colorBackground)
	return s
}

func (s *svg) put(format string, args ...any) { _, _ = fmt.Fprintf(&s.b, format+"\n", args...) }

func (s *svg) text(x, y float64, size int, color, attributes, content string) {
	s.put(`<text x="%.1f" y="%.1f" font-size="%d" fill="%s"%s>%s</text>`, x, y, size, color, attributes, html.EscapeString(content))
}

func (s *svg) rect(x, y, width, height float64, color, attributes string) {
	s.put(`<rect x="%.1f" y="%.1f" width="%.1f" height="%.1f" fill="%s"%s/>`, x, y, width, height, color, attributes)
}

// finish returns the file.
func (s *svg) finish() []byte {
	s.put(`</svg>`)
	return s.b.Bytes()
}
