// Runs before the page is drawn, so that it never appears in the wrong colours.
(function () {
  try {
    var theme = localStorage.getItem('theme');
    if (theme === 'light' || theme === 'dark') document.documentElement.dataset.theme = theme;
  } catch { /* storage may be blocked; fall back to the system theme */ }
})();
