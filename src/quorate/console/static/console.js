// Keeps the page current, draws its plots, and switches the theme and the language. Every view also works without it.
"use strict";

const REFRESH_MS = 2000;
const TYPED = "form[role=search], #new-rule";
const root = document.documentElement;
const byId = (id) => document.getElementById(id);
const plots = new Map();
const compact = new Intl.NumberFormat(root.lang, { notation: "compact", maximumFractionDigits: 1 });

if (localStorage.theme) root.dataset.theme = localStorage.theme;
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
    scales: { y: { range: (_, low, high) => [0, Math.max(high * 1.15, 1)] } },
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
  for (const element of document.querySelectorAll(".plot")) {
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
  byId("live").textContent = byId("live").dataset[live ? "live" : "paused"];
}

async function refresh() {
  if (isLive() && byId("view").dataset.url) {
    try {
      const { url } = byId("view").dataset;
      const response = await fetch(globalThis.withToken?.(url) ?? url, { signal: AbortSignal.timeout(30000) });
      const view = new DOMParser().parseFromString(await response.text(), "text/html").getElementById("view");
      // New records must not push out one that the user is reading.
      const opened = [...document.querySelectorAll("details[open]")];
      if (view && opened.some(({ id }) => !view.ownerDocument.getElementById(id))) setLive(false);
      if (view && isLive()) Idiomorph.morph(byId("view"), view, { callbacks: keepState });
      byId("offline").hidden = view !== null;
      drawPlots();
    } catch {
      byId("offline").hidden = false;
    }
  }
  setTimeout(refresh, REFRESH_MS);
}

addEventListener("resize", drawPlots);
// Change `once` when the user goes back to a form, so that the next submission is not taken for a double click.
addEventListener("pageshow", ({ persisted }) => {
  if (persisted) for (const once of document.getElementsByName("once")) once.value += Math.random();
});
// When the form for an offset reset changes, remove its outdated preview. If the target has changed, also clear the
// targets' inputs, because a hidden input with an invalid value would block the form without a message.
addEventListener("input", ({ target: input }) => {
  if (input.form?.id !== "choice") return;
  byId("plan")?.remove();
  if (input.name === "target") for (const name of ["offset", "time", "shift"]) input.form.elements[name].value = "";
});
addEventListener("DOMContentLoaded", () => {
  byId("theme").addEventListener("click", () => {
    const dark = root.dataset.theme ? root.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
    localStorage.theme = root.dataset.theme = dark ? "light" : "dark";
    drawPlots();
  });
  byId("language").addEventListener("click", ({ target }) => {
    document.cookie = `quorate-language=${target.lang}; path=/; max-age=31536000; samesite=lax`;
    if (globalThis.withToken) history.replaceState(null, "", withToken(location));
    location.reload();
  });
  byId("live").addEventListener("click", () => {
    const live = byId("live").ariaPressed !== "true";
    if (live) for (const record of document.querySelectorAll("details[open]")) record.open = false;
    setLive(live);
  });
  document.querySelector("aside [aria-current]")?.scrollIntoView({ block: "nearest", inline: "center" });
  const tab = document.querySelector(".tabs [aria-current]");
  if (tab) tab.parentElement.scrollLeft = tab.offsetLeft - (innerWidth - tab.offsetWidth) / 2;
  document.fonts.ready.then(drawPlots);
  setTimeout(refresh, REFRESH_MS);
});
