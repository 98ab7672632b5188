// Causes an incident in the cluster that KUBECONFIG selects, and resolves it through the UI in
// headless Chromium. The Rust tests run this with the expected verdict as its argument. Set
// LIFEBOAT_TEST_SCREENSHOTS to a directory to save screenshots.

import axe from "axe-core";
import assert from "node:assert/strict";
import { execSync, spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium } from "playwright-core";

const TIMEOUT_MS = 180_000;
const HOSTILE = "<img src=x onerror=alert(1)>\"'`$(false)?#\u001b[31m\u202egnp.exe";
const verdict = process.argv[2];
assert(verdict, "run this through `cargo test`, which provides a disposable cluster");

const shell = (line, input) => execSync(line, { input, encoding: "utf8" }).trim();
const apply = (object, flags = "") => shell(`kubectl apply ${flags} -f -`, JSON.stringify(object));

const ui = spawn("kubectl-lifeboat", ["ui", "--no-browser"], { stdio: ["ignore", "pipe", "inherit"] });
process.on("exit", () => ui.kill());
const links = createInterface(ui.stdout)[Symbol.asyncIterator]();
const signInUrl = (await links.next()).value;
const baseURL = new URL(signInUrl).origin;
const browser = await chromium.launch({
  executablePath: shell("command -v chromium"),
  args: ["--disable-gpu", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
});
const page = await browser.newPage({ baseURL, permissions: ["clipboard-read", "clipboard-write"] });
page.setDefaultTimeout(TIMEOUT_MS);
page.on("pageerror", (error) => assert.fail(error));
page.on("request", (request) => assert.equal(new URL(request.url()).origin, baseURL));
page.on("console", (message) => assert.doesNotMatch(message.text(), /Content Security Policy/));

let home;
const see = (text) => page.getByText(text).first().waitFor();

/** Performs an action that leads to another page, and waits until that page has loaded. */
const navigate = (action) => Promise.all([page.waitForEvent("load"), action()]);
const follow = (name) => navigate(() => page.getByRole("link", { name }).first().click());

async function submit(label, text) {
  await page.getByLabel(label, { exact: true }).fill(text);
  await navigate(() => page.keyboard.press("Enter"));
}

/** Opens a page once it is indexed and contains `text`. */
async function open(path, text) {
  for (const deadline = Date.now() + TIMEOUT_MS; ; await sleep(300)) {
    const options = { headers: { "cache-control": "max-age=0" }, timeout: TIMEOUT_MS };
    const html = await (await page.request.get(home + path, options)).text();
    if (html.includes(text) && !html.includes("data-partial")) return page.goto(home + path);
    assert(Date.now() < deadline, `${path} does not show ${text}: ${html}`);
  }
}

/** Activates a copy button with the keyboard, and returns the clipboard. */
async function copy(name) {
  const read = () => page.evaluate(() => navigator.clipboard.readText());
  await page.evaluate(() => navigator.clipboard.writeText("-"));
  await page.getByRole("button", { name }).first().press("Enter");
  for (const deadline = Date.now() + TIMEOUT_MS; (await read()) === "-"; await sleep(50)) {
    assert(Date.now() < deadline, "nothing was copied");
  }
  return read();
}

const findings = [];

/** Checks the page against WCAG 2.2 AA, in the dark theme at 360 px and the light one at 1280 px. */
async function audit(name) {
  await page.evaluate(axe.source);
  for (const [colorScheme, width] of [["dark", 360], ["light", 1280]]) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 800 });
    const dir = process.env.LIFEBOAT_TEST_SCREENSHOTS;
    if (dir) await page.screenshot({ path: `${dir}/${name}-${colorScheme}.png`, fullPage: true, caret: "initial" });
    const problems = await page.evaluate(async () => {
      const runOnly = ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa"];
      const { violations } = await window.axe.run({ runOnly, preload: false, resultTypes: ["violations"] });
      const boxes = [...document.querySelectorAll("html, .card")];
      return [
        ...violations.map(({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`),
        ...boxes.filter((box) => box.scrollWidth > box.clientWidth).map((box) => `${box.tagName} overflows`),
      ];
    });
    findings.push(...problems.map((problem) => `${name}, ${colorScheme}: ${problem}`));
  }
}

async function causeIncident() {
  const manifests = readFileSync(new URL("shop.yaml", import.meta.url), "utf8");
  shell("kubectl apply -f -", manifests);
  shell("kubectl wait -n shop pvc --all --for=jsonpath={.status.phase}=Bound --timeout=3m");
  const release = manifests.replace("2.41.0", "2.42.0").replace('"40"', '"4"').replace('"2"', "500m");
  // A server-side apply would make a second change, to migrate the last-applied annotation.
  shell("kubectl apply --field-manager=helm -f -", release.split("---").pop());
  shell("kubectl delete namespace shop");
  // A provisioner would delete this volume.
  shell("kubectl delete pv cache");
  await open("/objects?q=pv+cache", "Deleted</b>");
}

async function findWhatChanged() {
  await follow("Changes");
  await submit("Around", "now");
  assert.match(page.url(), /at=\d{4}-/);
  assert.match(await page.locator(".answer").innerText(), /^helm changed Deployment checkout/);
  await audit("changes");
  assert.match(await copy("Copy as Markdown"), /DB_POOL_SIZE\]\.value`: `40` → `4`/);
  await follow("Events");
  await see("Scaled up replica set");
  await navigate(() => page.locator(".axis > svg").click());
  await submit("Search objects", "deploy checkout");
  await audit("objects");
  await follow("checkout");
  await see("has changed again since B");
  await page.getByText("Preview what this command").click();
  await see("1 object can be restored");
  await audit("object");
  shell(`${await copy("Copy command")} --yes`);
  assert.match(shell("kubectl get deploy checkout -n payments -o wide"), /checkout:2\.41\.0/);
}

async function restoreNamespace() {
  await follow("Deleted");
  await page.getByLabel("Filter deletions").fill("nothing-like-this");
  await see("No matching deletions");
  await follow("Deleted");
  await follow(/^shop/);
  await see("1 volume will be empty");
  await audit("deleted");
  assert.equal(shell("kubectl get namespace shop --ignore-not-found"), "", "the UI must not write");
  shell(`${await copy("Copy command")} --yes`);
  assert.equal(shell("kubectl get cm catalog -n shop -o jsonpath={.data.currency}"), "EUR");
}

async function secretsStayHidden() {
  const [leak, path] = [/hunter|aHVudGVy/, "/object?key=/registry/secrets/payments/db"];
  for (const password of ["hunter1", "hunter2"]) {
    const metadata = { name: "db", namespace: "payments", annotations: { copy: password } };
    apply({ apiVersion: "v1", kind: "Secret", metadata, stringData: { password } });
  }
  for (const view of ["/changes?q=secret", `${path}&yaml=newest&newest=1`, `${path}&wait=1`]) {
    await open(view, "data.password");
    assert.doesNotMatch(await page.content(), leak);
  }
  await follow("Show Secret values");
  assert.match(await page.locator(".yaml").innerText(), leak);
  assert.doesNotMatch(await copy("Copy as Markdown"), leak);
}

async function hostileTextStaysText() {
  for (const note of ["harmless", `</code></ins>${HOSTILE}`]) {
    const metadata = { name: HOSTILE, annotations: { note } };
    apply({ apiVersion: "rbac.authorization.k8s.io/v1", kind: "ClusterRole", metadata }, "--field-manager='<img src=x>'");
  }
  const key = encodeURIComponent(`/registry/clusterroles/${HOSTILE}`);
  await open(`/object?key=${key}`, "1 field changed");
  for (const path of ["/changes?q=onerror", `/objects?q=${encodeURIComponent(HOSTILE)}`, `/object?key=${key}`]) {
    await open(path, "\\u{202e}gnp.exe");
    const html = await page.content();
    assert(!html.includes("\u001b") && !html.includes("\u202e"));
    assert.equal(await page.locator("main img").count(), 0);
  }
  await audit("hostile");
  shell(`${await copy("Copy command")} --overwrite=all --yes`.replace(" --overwrite ", " "));
  assert.match(shell("kubectl get clusterroles -o jsonpath={..annotations.note}"), /^harmless/);
}

async function secondBrowserWithoutScript() {
  const other = await browser.newPage({ baseURL, javaScriptEnabled: false });
  other.setDefaultTimeout(TIMEOUT_MS);
  assert.equal((await other.goto(signInUrl)).status(), 401);
  await other.goto((await links.next()).value);
  await other.goto(`${home}/deleted`);
  await other.getByRole("link", { name: /^shop/ }).click();
  await other.getByText("Show the result").click();
  await other.getByText("Will be skipped").waitFor();
  assert.equal((await other.request.post(`${home}/deleted`)).status(), 405);
  assert.equal((await other.request.get("/", { headers: { host: "example.com" } })).status(), 403);
  await other.close();
}

try {
  const response = await page.goto(signInUrl);
  assert.match(response.headers()["content-security-policy"], /default-src 'none'/);
  home = page.url().slice(0, -1);
  assert.doesNotMatch(home, /token/);
  assert.deepEqual(await page.context().cookies(baseURL), [], "other local servers get no cookie");
  await see(verdict);
  await audit("overview");
  await causeIncident();
  await findWhatChanged();
  await restoreNamespace();
  await secretsStayHidden();
  await hostileTextStaysText();
  await secondBrowserWithoutScript();
  await open("/changes?at=soon", "not a valid time");
  await audit("failed");
  await open("/changes?at=2020-01-01", "may be missing");
  await audit("empty");
  assert.deepEqual(findings, []);
} catch (error) {
  console.error(findings, page.url(), await page.locator("body").innerText());
  throw error;
} finally {
  await browser.close();
  ui.kill();
}
