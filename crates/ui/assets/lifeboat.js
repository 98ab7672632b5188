// Enhances the server-rendered pages. Every page also works without this script.

const FOCUSABLE = "a[href], button, input, summary";
/** @type {Map<string, AbortController>} */
const requests = new Map();
let hasInteracted = false;

/** @param {string} text */
function announce(text) {
  document.getElementById("announcer")?.replaceChildren(text);
}

/**
 * Replaces an element with its counterpart in another page. After a failure, the old content is
 * removed too, so that an outdated "Yes" never stays on the screen.
 * @param {string} id
 * @param {string} url
 */
async function load(id, url) {
  requests.get(id)?.abort();
  const request = new AbortController();
  requests.set(id, request);
  let fresh = null;
  let problem = "The UI is not responding. Check that it is still running in your terminal";
  try {
    const response = await fetch(url, { signal: request.signal });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    fresh = page.getElementById(id);
    problem = page.querySelector("h1")?.textContent ?? problem;
  } catch {
    if (request.signal.aborted) return;
  }
  const old = document.getElementById(id);
  if (!old || (id === "main" && hasInteracted)) return;
  if (!fresh) {
    const notice = document.createElement("p");
    notice.className = "notice";
    notice.role = "alert";
    notice.textContent = `${problem}. Reload the page to try again.`;
    old.replaceChildren(notice);
    return;
  }
  const focused = [...old.querySelectorAll(FOCUSABLE)].findIndex((item) => item.matches(":focus"));
  const summary = (/** @type {Element} */ region) => region.querySelector("h1, .lead, h2")?.textContent;
  if (summary(fresh) !== summary(old)) announce(summary(fresh) ?? "");
  old.replaceWith(fresh);
  const successor = fresh.querySelectorAll(FOCUSABLE)[focused];
  if (successor instanceof HTMLElement) successor.focus({ preventScroll: true });
  schedule(fresh);
}

/**
 * Starts the deferred and periodic requests of an element and its descendants.
 * @param {HTMLElement} root
 */
function schedule(root) {
  if ("partial" in root.dataset) setTimeout(() => load(root.id, location.href), 500);
  for (const region of [root, ...root.querySelectorAll("div")]) {
    const { load: url, delay } = region.dataset;
    if (!url) continue;
    const refresh = () => {
      if (!document.hidden || !delay) return void load(region.id, url);
      // A background tab does not poll the cluster, so its result is about to become outdated.
      showLoading(region, "Refreshing…");
      document.addEventListener("visibilitychange", refresh, { once: true });
    };
    setTimeout(refresh, Number(delay ?? 0) * 1000);
  }
}

/**
 * @param {HTMLElement} element
 * @param {string} text
 */
function showLoading(element, text) {
  const status = document.createElement("span");
  status.className = "loading";
  status.textContent = text;
  element.replaceChildren(status);
}

/** @param {HTMLElement} button */
async function copy(button) {
  button.dataset.label ??= button.textContent ?? "";
  const written = navigator.clipboard.writeText(button.dataset.copy ?? "");
  button.textContent = await written.then(() => "Copied", () => "Cannot copy");
  announce(button.textContent);
  setTimeout(() => button.replaceChildren(button.dataset.label ?? ""), 1500);
}

document.addEventListener("click", (event) => {
  const target = event.target instanceof Element && event.target.closest("a, button, [data-start]");
  if (target instanceof HTMLButtonElement && target.dataset.copy) {
    void copy(target);
  } else if (target instanceof HTMLAnchorElement && target.dataset.region) {
    event.preventDefault();
    showLoading(target, "Checking against the live cluster…");
    void load(target.dataset.region, target.href);
  } else if (target instanceof SVGElement) {
    const { left, width } = target.getBoundingClientRect();
    const offset = ((event.clientX - left) / width) * Number(target.dataset.seconds);
    const url = new URL(location.href);
    url.searchParams.set("at", new Date((Number(target.dataset.start) + offset) * 1000).toISOString());
    url.searchParams.delete("page");
    location.assign(url);
  }
});

document.addEventListener("input", ({ target }) => {
  if (!(target instanceof HTMLInputElement) || !target.form?.dataset.live) return;
  const url = new URL(location.href);
  url.searchParams.set(target.name, target.value);
  url.searchParams.delete("page");
  url.searchParams.delete("wait");
  history.replaceState(null, "", url);
  void load(target.form.dataset.live, url.href);
});

// A page that is still being indexed stops updating itself once the user works with it.
document.addEventListener("focusin", ({ target }) => {
  hasInteracted ||= target instanceof Element && target.closest("main") !== null;
});

const main = document.getElementById("main");
if (main) schedule(main);
