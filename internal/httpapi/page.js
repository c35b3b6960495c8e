// Refreshes the live sections. Each refresh is a new request for this page's own URL,
// so the page works under a path prefix and recovers from any node or proxy error.
const offline = document.getElementById("offline");
const interval = 2000, timeout = 10000;

async function refresh() {
  const response = await fetch(location.origin + location.pathname + location.search, { signal: AbortSignal.timeout(timeout) });
  if (!response.ok) throw new Error(`HTTP ${response.status}`);
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  if (!page.getElementById("updated")) throw new Error("unexpected response");
  for (const section of document.querySelectorAll("[data-live]")) update(section, page.getElementById(section.id));
}

// Replaces only what changed, which keeps focus, selections and scroll positions.
function update(shown, fresh) {
  if (shown.isEqualNode(fresh)) return;
  if (!shown.cloneNode().isEqualNode(fresh.cloneNode()) || shown.childNodes.length !== fresh.childNodes.length) {
    shown.replaceWith(fresh);
    return;
  }
  [...fresh.childNodes].forEach((child, i) => update(shown.childNodes[i], child));
}

async function poll() {
  try {
    if (!document.hidden) {
      await refresh();
      offline.hidden = true;
    }
  } catch (error) {
    offline.textContent = `Cannot refresh (${error.message}); retrying. ${document.getElementById("updated").textContent}`;
    offline.hidden = false;
  }
  setTimeout(poll, interval);
}
setTimeout(poll, interval);
