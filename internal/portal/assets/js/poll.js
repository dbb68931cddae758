// poll calls run every ms milliseconds while the page is visible. After run returns true, it is
// called again only through now().
export function poll(ms, run) {
  let stopped = false, timer = 0, controller = new AbortController();
  const turn = async () => {
    clearTimeout(timer);
    if (stopped) return;
    const own = controller;
    let done = false;
    if (!document.hidden) {
      try { done = await run(own.signal) === true; } catch (err) { if (err.name !== 'AbortError') console.error(err); }
    }
    if (!stopped && !done && own === controller) timer = setTimeout(turn, ms);
  };
  turn();
  return {
    now() { controller.abort(); controller = new AbortController(); turn(); },
    stop() { stopped = true; clearTimeout(timer); controller.abort(); },
  };
}
