package operations

import (
	"bytes"
	"context"
	"encoding/json"
	"image"
	"image/color"
	"image/png"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/rocketcycle/rocketcycle/test/internal/browser"
)

// page is a browser tab that shows the portal.
type page struct {
	t     *testing.T
	ctx   context.Context
	world *site
}

// open opens the portal. Console errors that contain an expected text are ignored.
func (w *site) open(t *testing.T, expected ...string) *page {
	t.Helper()
	p := &page{t: t, ctx: browser.New(t, expected...), world: w}
	p.do(chromedp.EmulateViewport(1280, 860))
	p.do(chromedp.Navigate(w.url()))
	return p
}

func (p *page) do(actions ...chromedp.Action[chromedp.Void]) {
	p.t.Helper()
	if err := chromedp.Do(p.ctx, actions...); err != nil {
		p.t.Fatal(err)
	}
}

// eval evaluates JavaScript and returns the result.
func eval[T any](p *page, js string) T {
	p.t.Helper()
	out, err := chromedp.Run(p.ctx, chromedp.Evaluate[T](js, chromedp.EvalAwaitPromise))
	if err != nil {
		p.t.Fatalf("%s: %v", js, err)
	}
	return out
}

// await waits until a JavaScript expression is true. On a timeout, it fails with the page's state.
func (p *page) await(what, js string) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.ctx, time.Minute)
	defer cancel()
	for {
		ok, err := chromedp.Run(ctx, chromedp.Evaluate[bool]("Boolean("+js+")"))
		if err == nil && ok {
			return
		}
		if ctx.Err() != nil {
			state, _ := chromedp.Run(p.ctx, chromedp.Evaluate[string](stateScript))
			p.t.Fatalf("timed out waiting for: %s (%v). The page is %s", what, err, state)
		}
		select {
		case <-ctx.Done():
		case <-time.After(30 * time.Millisecond):
		}
	}
}

// stateScript returns the page's location, focus and the beginning of its text.
const stateScript = `location.hash + '; focus: ' + document.activeElement?.outerHTML.slice(0, 120) + '; chosen: ' +
	document.querySelector('.chosen')?.outerHTML.slice(0, 200) + '\n' + document.body.innerText.replace(/\s+/g, ' ').slice(0, 1500)`

// shows waits until the main element contains all the texts.
func (p *page) shows(texts ...string) {
	p.t.Helper()
	for _, text := range texts {
		p.await("it shows "+text, "document.querySelector('main')?.innerText.includes("+quote(text)+")")
	}
}

func quote(s string) string {
	raw, _ := json.Marshal(s) // cannot fail for a string
	return string(raw)
}

// visit navigates to a page of the portal.
func (p *page) visit(hash string) {
	p.t.Helper()
	// The portal's listener runs first, so the previous page is gone when this returns.
	p.await("the portal has started", "document.querySelector('main .page')")
	eval[string](p, `new Promise((done) => {
		const before = location.hash;
		addEventListener('hashchange', () => done(''), {once: true});
		location.hash = `+quote(hash)+`;
		if (location.hash === before) done('');
	})`)
}

// key sends a keyboard shortcut without inserting its character. Use press to type text.
func (p *page) key(key string) {
	p.t.Helper()
	p.do(chromedp.Func(func(ctx context.Context, t *chromedp.Target) error {
		for _, kind := range []input.DispatchKeyEventType{input.DispatchKeyEventTypeRawKeyDown, input.DispatchKeyEventTypeKeyUp} {
			if _, err := cdp.Call(ctx, t, input.DispatchKeyEvent, input.DispatchKeyEventParams{Type: kind, Key: key}); err != nil {
				return err
			}
		}
		return nil
	}))
}

// press types keys into the focused element.
func (p *page) press(keys string) {
	p.t.Helper()
	p.do(chromedp.KeyEvent(keys))
}

// search replaces the text of the named search box, and submits it.
func (p *page) search(name, text string) {
	p.t.Helper()
	box := "document.querySelector('main input[name=" + name + "]')"
	p.await("there is a search box "+name, box)
	eval[string](p, box+".value = "+quote(text)+"; "+box+".focus(); ''")
	p.press(kb.Enter)
}

// button clicks the first button whose label starts with the given text, inside the element that
// matches the CSS selector in the first argument.
func (p *page) button(place, text string) {
	p.t.Helper()
	find := "[...document.querySelectorAll(" + quote(place+" button") +
		")].find((b) => b.textContent.trim().startsWith(" + quote(text) + "))"
	p.await("there is a button "+text, find)
	eval[string](p, find+".click(); ''")
}

// reason checks that a dialog requires a reason, then enters text and submits it.
func (p *page) reason(text string) {
	p.t.Helper()
	p.await("it asks for a reason", "document.querySelector('dialog #reason')")
	p.press(kb.Enter)
	p.await("without a reason nothing is done", "document.querySelector('dialog .problem').textContent.includes('reason')")
	p.press(text)
	p.press(kb.Enter)
}

// scheme sets the system's preferred color scheme.
func (p *page) scheme(name string) {
	p.t.Helper()
	p.do(chromedp.Func(func(ctx context.Context, t *chromedp.Target) error {
		_, err := cdp.Call(ctx, t, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
			Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: name}},
		})
		return err
	}))
}

// accessible checks that controls have accessible names, that there is one main heading, and that
// text has enough contrast.
func (p *page) accessible(name string) {
	p.t.Helper()
	unnamed := eval[[]string](p,
		`[...document.querySelectorAll('button, a[href], input, select, textarea, summary, table, [role=img], nav, dialog')]
		.filter((e) => e.checkVisibility() && !(e.getAttribute('aria-label') || e.getAttribute('aria-labelledby') ||
			e.textContent.trim() || e.labels?.length || e.title || e.querySelector('img[alt]:not([alt=""])')))
		.map((e) => e.outerHTML.slice(0, 160))`)
	if len(unnamed) > 0 {
		p.t.Errorf("%s: without a name: %q", name, unnamed)
	}
	if n := eval[int](p, "document.querySelectorAll('h1').length"); n != 1 {
		p.t.Errorf("%s: %d main headings", name, n)
	}
	faint := eval[[]string](p, contrastScript)
	if len(faint) > 0 {
		p.t.Errorf("%s: text that is hard to read: %q", name, faint)
	}
}

// inspect checks that the page is accessible and fits a phone's screen. It takes a picture at each width.
func (p *page) inspect(name string) {
	p.t.Helper()
	p.accessible(name)
	p.picture(name)
	p.do(chromedp.EmulateViewport(390, 1200))
	p.accessible("narrow " + name)
	wide := eval[[]string](p, `[...document.querySelectorAll('#app *, dialog *')]
		.filter((e) => e.checkVisibility() && !e.closest('.scrollx, .record, pre') &&
			e.getBoundingClientRect().right > (e.parentElement.closest('.card')?.getBoundingClientRect().right ?? innerWidth))
		.map((e) => e.outerHTML.slice(0, 120)).slice(0, 5)`)
	if len(wide) > 0 {
		p.t.Errorf("narrow %s: too wide: %q", name, wide)
	}
	p.picture(name + "-phone")
	p.do(chromedp.EmulateViewport(1280, 860))
}

// contrastScript lists texts whose contrast ratio is below 4.5. Disabled controls are exempt.
const contrastScript = `(() => {
	const canvas = new OffscreenCanvas(1, 1), pen = canvas.getContext('2d', {willReadFrequently: true});
	const rgba = (c) => {
		pen.clearRect(0, 0, 1, 1); pen.fillStyle = c; pen.fillRect(0, 0, 1, 1);
		const d = pen.getImageData(0, 0, 1, 1).data;
		return [d[0], d[1], d[2], d[3] / 255];
	};
	const over = (a, b) => [0, 1, 2].map((i) => a[i] * a[3] + b[i] * (1 - a[3])).concat(1);
	const light = (c) => {
		const [r, g, b] = c.map((v) => { v /= 255; return v <= .03928 ? v / 12.92 : ((v + .055) / 1.055) ** 2.4; });
		return .2126 * r + .7152 * g + .0722 * b;
	};
	const found = [];
	for (const e of document.querySelectorAll('main *, aside *')) {
		const own = [...e.childNodes].some((n) => n.nodeType === 3 && n.textContent.trim());
		if (!own || !e.checkVisibility() || e.closest('[aria-disabled=true], :disabled, svg, .none, kbd, option')) continue;
		let back = [0, 0, 0, 0], strength = 1;
		for (let p = e; p; p = p.parentElement) {
			const s = getComputedStyle(p);
			back = over(back, rgba(s.backgroundColor)).slice(0, 3)
				.concat(back[3] + (1 - back[3]) * rgba(s.backgroundColor)[3]);
			strength *= s.opacity;
			if (rgba(s.backgroundColor)[3] === 1) break;
		}
		const text = rgba(getComputedStyle(e).color); text[3] *= strength;
		const a = light(over(text, back.slice(0, 3).concat(1)).slice(0, 3)), b = light(back.slice(0, 3));
		const ratio = (Math.max(a, b) + .05) / (Math.min(a, b) + .05);
		if (ratio < 4.5) found.push(e.className + ' ' + e.textContent.trim().slice(0, 30) + ' ' + ratio.toFixed(2));
	}
	return [...new Set(found)].slice(0, 8);
})()`

// picture saves a screenshot if -screenshots is set.
func (p *page) picture(name string) {
	p.t.Helper()
	if *screenshots == "" {
		return
	}
	raw, err := chromedp.Run(p.ctx, chromedp.CaptureScreenshot())
	if err == nil {
		raw, err = smaller(raw)
	}
	if err == nil {
		err = os.WriteFile(filepath.Join(*screenshots, name+".png"), raw, 0o600)
	}
	if err != nil {
		p.t.Fatal(err)
	}
}

func distance(a, b uint8) int { return max(int(a), int(b)) - min(int(a), int(b)) }

// smaller shrinks a PNG file by reducing the image to its 256 most frequent, visibly distinct
// colors.
func smaller(raw []byte) ([]byte, error) {
	from, err := png.Decode(bytes.NewReader(raw))
	if err != nil {
		return nil, err
	}
	counts := map[color.RGBA]int{}
	size := from.Bounds()
	at := func(x, y int) color.RGBA { return color.RGBAModel.Convert(from.At(x, y)).(color.RGBA) }
	for y := size.Min.Y; y < size.Max.Y; y++ {
		for x := size.Min.X; x < size.Max.X; x++ {
			counts[at(x, y)]++
		}
	}
	all := make([]color.RGBA, 0, len(counts))
	for c := range counts {
		all = append(all, c)
	}
	slices.SortFunc(all, func(a, b color.RGBA) int { return counts[b] - counts[a] })
	var palette color.Palette
	for _, least := range []int{7, 2} { // fill the rest of the palette with finer shades
		for _, c := range all {
			near := func(own color.Color) bool {
				o, _ := own.(color.RGBA)
				return max(distance(o.R, c.R), distance(o.G, c.G), distance(o.B, c.B)) < least
			}
			if len(palette) < 256 && !slices.ContainsFunc(palette, near) {
				palette = append(palette, c)
			}
		}
	}
	to := image.NewPaletted(size, palette)
	known := map[color.RGBA]uint8{}
	for y := size.Min.Y; y < size.Max.Y; y++ {
		for x := size.Min.X; x < size.Max.X; x++ {
			c := at(x, y)
			i, ok := known[c]
			if !ok {
				i = uint8(palette.Index(c))
				known[c] = i
			}
			to.SetColorIndex(x, y, i)
		}
	}
	var out bytes.Buffer
	err = (&png.Encoder{CompressionLevel: png.BestCompression}).Encode(&out, to)
	return out.Bytes(), err
}
