// Keeps the page current, and draws its plots. Every view also works without it.
"use strict";

const REFRESH_MS = 2000;
const TYPED = "form[role=search], #new-rule";
const FORMS = "main form:has(textarea, input:not([type=hidden]))";
const root = document.documentElement;
const byId = (id) => document.getElementById(id);
/** @type {(selector: string) => HTMLElement[]} */
const all = (selector) => [...root.querySelectorAll(selector)].filter((each) => each instanceof HTMLElement);
const plots = new Map();
const compact = new Intl.NumberFormat(root.lang, { notation: "compact", maximumFractionDigits: 1 });

// A reload must neither repeat the message of a form, nor submit one again.
history.replaceState(null, "", location.href.replace(/[?&]done=\w+$/, ""));

function createPlot(element, points) {
  // The style sheet passes the theme's colours as properties of the element.
  const style = getComputedStyle(element);
  const axis = {
    stroke: () => style.outlineColor,
    font: "11px Inter, sans-serif",
    ticks: { show: false },
    grid: { stroke: () => style.borderTopColor, width: 1 },
  };
  const clock = (seconds) => new Date(seconds * 1000).toISOString().slice(11, 19);
  const options = {
    width: element.clientWidth,
    height: element.clientHeight,
    padding: [10, 26, 0, 0],
    legend: { show: false },
    cursor: { show: false },
    scales: { y: { range: (_, _low, high) => [0, Math.max(high * 1.15, 1)] } },
    axes: [
      { ...axis, size: 26, space: 90, incrs: [1, 2, 5, 10, 15, 30, 60], grid: { show: false }, values: (_, at) => at.map(clock) },
      { ...axis, size: 50, space: 28, values: (_, at) => at.map(compact.format) },
    ],
    series: [
      {},
      {
        width: 2,
        points: { show: false },
        stroke: () => style.color,
        fill: () => style.color.replace("rgb(", "rgba(").replace(")", ", 0.13)"),
      },
    ],
  };
  return new uPlot(options, points, element);
}

function drawPlots() {
  for (const [element, plot] of plots) {
    if (element.isConnected) continue;
    plot.destroy();
    plots.delete(element);
  }
  for (const element of all(".plot")) {
    const points = JSON.parse(element.dataset.points);
    const plot = plots.get(element);
    if (plot) {
      plot.setSize({ width: element.clientWidth, height: element.clientHeight });
      plot.setData(points);
    } else if (points[0].length > 1) {
      plots.set(element, createPlot(element, points));
    }
  }
}

// A refresh keeps what the user has typed or opened, and the canvas of each plot.
const keepState = {
  beforeNodeMorphed(old, fresh) {
    if (old.matches?.(".plot") && old.id === fresh.id) {
      old.dataset.points = fresh.dataset.points;
      return false;
    }
    return !(old.matches?.(TYPED) && fresh.matches?.(TYPED));
  },
  beforeAttributeUpdated: (name) => name !== "open",
};

const isLive = () => byId("live").ariaPressed === "true" && !document.hidden && getSelection().isCollapsed;

function setLive(live) {
  byId("live").ariaPressed = String(live);
  showLive();
}

// A refresh would remove a selection, so the page is paused while there is one.
function showLive() {
  byId("live").textContent = byId("live").dataset[byId("live").ariaPressed === "true" && getSelection().isCollapsed ? "live" : "paused"];
}

// `failure` is the id of the notice to show, or null.
function showFailure(failure) {
  for (const id of ["offline", "refused"]) byId(id).hidden = id !== failure;
}

const request = (url) => fetch(globalThis.withToken?.(url) ?? url, { signal: AbortSignal.timeout(30000) });
const failureOf = (response) => (response && [401, 403].includes(response.status) ? "refused" : "offline");

// A form with typed text is sent only once the console has accepted a request, because an error page would replace it.
let cleared = null;
async function submitIfAccepted(event) {
  const { target: form, submitter } = event;
  if (form === cleared || !form.matches(FORMS) || !form.matches("[method=post]")) return;
  event.preventDefault();
  const response = await request("/ui/ping").catch(() => null);
  showFailure(response?.ok ? null : failureOf(response));
  if (!response?.ok) return;
  cleared = form;
  form.requestSubmit(submitter);
  cleared = null;
}

// The language switch reloads the page, so the fields wait in sessionStorage. They include an editor's hidden revision,
// because a save must not overwrite a value that the user has not seen.
const DRAFT = `draft ${location.href}`;
const KEPT = "textarea, select, input:not([type=hidden]), [name=revision]";
const keptFields = () => all(`:is(${FORMS}) :is(${KEPT})`);
const keyOf = (field) => `${field.form.getAttribute("id")} ${field.name}`;
const stateOf = (field) => (field.type === "checkbox" ? "checked" : "value");

function saveDraft() {
  sessionStorage[DRAFT] = JSON.stringify(Object.fromEntries(keptFields().map((field) => [keyOf(field), field[stateOf(field)]])));
}

function restoreDraft() {
  const draft = JSON.parse(sessionStorage[DRAFT] ?? "{}");
  sessionStorage.removeItem(DRAFT);
  for (const field of keptFields()) {
    const value = draft[keyOf(field)];
    if (value === undefined || value === field[stateOf(field)]) continue;
    field[stateOf(field)] = value;
    if (field.closest("#choice")) byId("plan")?.remove();
  }
}

async function refresh() {
  if (isLive() && byId("view").dataset.url) {
    try {
      const response = await request(byId("view").dataset.url);
      const view = new DOMParser().parseFromString(await response.text(), "text/html").getElementById("view");
      // New records must not push out one that the user is reading.
      const opened = all("details[open]");
      if (view && opened.some(({ id }) => !view.ownerDocument.getElementById(id))) setLive(false);
      if (view && isLive()) Idiomorph.morph(byId("view"), view, { callbacks: keepState });
      showFailure(view ? null : failureOf(response));
      drawPlots();
    } catch {
      showFailure("offline");
    }
  }
  setTimeout(refresh, REFRESH_MS);
}

addEventListener("resize", drawPlots);
addEventListener("submit", submitIfAccepted);
// The second click of a double click may hit the next page, where Heal has taken the place of Partition.
addEventListener("click", (event) => {
  if (event.detail > 1 && event.target instanceof Element && event.target.closest("form button")) event.preventDefault();
});
// Change `once` when the user goes back to a form, so that the next submission is not taken for a double click.
addEventListener("pageshow", ({ persisted }) => {
  if (persisted) for (const once of document.querySelectorAll("input")) if (once.name === "once") once.value += Math.random();
});
// When the form for an offset reset changes, remove its outdated preview. If the target has changed, also clear the
// targets' inputs, because a hidden input with an invalid value would block the form without a message.
addEventListener("input", ({ target: input }) => {
  if (!(input instanceof HTMLInputElement || input instanceof HTMLSelectElement) || input.form?.id !== "choice") return;
  byId("plan")?.remove();
  if (input.name === "target") for (const name of ["offset", "time", "shift"]) input.form.elements[name].value = "";
});
addEventListener("DOMContentLoaded", () => {
  document.addEventListener("selectionchange", showLive);
  restoreDraft();
  byId("language").addEventListener("click", saveDraft);
  byId("theme").addEventListener("click", drawPlots);
  byId("live").addEventListener("click", () => {
    const live = byId("live").ariaPressed !== "true";
    if (live) for (const record of document.querySelectorAll("details")) record.open = false;
    setLive(live);
  });
  document.querySelector("aside [aria-current]")?.scrollIntoView({ block: "nearest", inline: "center" });
  document.querySelector("#new-rule .notice")?.scrollIntoView({ block: "center" });
  const [tab] = all(".tabs [aria-current]");
  if (tab) tab.parentElement.scrollLeft = tab.offsetLeft - (innerWidth - tab.offsetWidth) / 2;
  document.fonts.ready.then(drawPlots);
  setTimeout(refresh, REFRESH_MS);
});
