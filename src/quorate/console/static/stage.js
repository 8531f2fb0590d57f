// Draws the steps of a demo or of the playground (see demos/events.py): the nodes, a message, and the sequence diagram.
"use strict";

// `language` returns "en" or "zh". `ownWords` has the caller's texts in both, by the key that `word` takes.
// biome-ignore lint/correctness/noUnusedVariables: player.js and playground.js call it.
function createStage(root, language, ownWords) {
  const WORDS = {
    ...ownWords,
    down: ["down", "已宕机"],
    "cut off": ["cut off", "被隔离"],
    committed: ["committed", "已提交"],
    pending: ["pending", "未提交"],
    discarded: ["discarded", "已丢弃"],
    empty: ["no entries", "暂无记录"],
    part: ["New part", "新的部分"],
    say: ["Explanation", "说明"],
    event: ["Event", "事件"],
    message: ["Message", "消息"],
    lost: ["Lost message", "消息丢失"],
    fault: ["Fault", "故障"],
    anomaly: ["Damage, as expected", "预期中的错误结果"],
    state: ["Intermediate state", "中间状态"],
    check: ["Guarantee checked", "保证已校验"],
  };
  const TONES = { event: "info", message: "accent", lost: "bad", fault: "bad", anomaly: "bad", failure: "bad", state: "warn", check: "good" };

  let shown;

  const find = (selector) => root.querySelector(selector);
  const word = (key) => WORDS[key][language() === "zh" ? 1 : 0];
  const toneOf = (step) => TONES[step.kind] ?? "plain";
  const placeOf = (step) => [step.source, step.target].filter(Boolean).join(" → ");

  // Returns an element such as "span.badge.good". Texts never become markup, and children that are false are left out.
  function element(name, ...children) {
    const [tag, ...classes] = name.split(".");
    const created = document.createElement(tag);
    created.className = classes.join(" ");
    created.append(...children.flat().filter(Boolean));
    return created;
  }

  function shape(tag, attributes, ...children) {
    const created = document.createElementNS("http://www.w3.org/2000/svg", tag);
    for (const [name, value] of Object.entries(attributes)) created.setAttribute(name, value);
    created.append(...children);
    return created;
  }

  const set = Object.assign;
  const button = (id, label, onclick, title = "") => set(element("button", label), { id, onclick, title, ariaLabel: title || null });

  // Returns a link that opens the card with a rule's source. It adds no entry to the browser's history.
  function sourceLink(name, label) {
    const onclick = (event) => {
      event.preventDefault();
      set(find("#rule"), { open: true }).scrollIntoView();
    };
    return set(element(name, label), { href: "#rule", onclick });
  }

  // Calls `toggle` for Space, unless the reader has moved to a button or a source with the keyboard.
  function onSpace(toggle) {
    addEventListener("click", ({ detail }) => {
      if (detail && document.activeElement instanceof HTMLButtonElement) document.activeElement.blur();
    });
    addEventListener("keydown", (event) => {
      if (event.key !== " " || event.altKey || event.ctrlKey || event.metaKey || document.activeElement.closest("button, details")) return;
      event.preventDefault();
      toggle();
    });
  }

  // The model

  const blank = (name) => ({ name, status: "up", facts: new Map() });

  function updated(node, change) {
    const facts = new Map(node.facts);
    for (const [label, value] of change.facts) {
      if (value) facts.set(label.en, { label, value });
      else facts.delete(label.en);
    }
    return { ...node, ...Object.fromEntries(Object.entries(change).filter(([, value]) => value !== null)), facts };
  }

  // Returns the steps. Each has the state of the nodes after it, and its scene: the steps that share a layout.
  function stepsOf({ events, error }) {
    const unreported = error && !events.some(({ kind }) => kind === "failure");
    const all = [];
    let scene = [];
    let nodes = new Map();
    for (const event of unreported ? [...events, { type: "Step", kind: "failure", text: { en: error, zh: error } }] : events) {
      if (event.type === "Clear") {
        scene = [];
        nodes = new Map();
      } else if (event.type === "NodeState") {
        nodes.set(event.name, updated(nodes.get(event.name) ?? blank(event.name), event));
      } else {
        if (event.kind === "part") scene = [];
        nodes = new Map(nodes);
        for (const name of [event.source, event.target]) if (name && !nodes.has(name)) nodes.set(name, blank(name));
        all.push({ ...event, index: all.length, nodes, scene });
        scene.push(all.at(-1));
      }
    }
    return all;
  }

  // Returns the names of a scene's nodes in two rows. The largest group of peers, such as kv/1 to kv/3, is the second.
  function rowsOf(scene) {
    const { nodes } = scene.at(-1);
    const groups = [...Map.groupBy(nodes.keys(), (name) => name.replace(/[-/ ]\w+$/, "")).values()].map((group) => group.sort());
    const largest = groups.toSorted((a, b) => a.length - b.length).at(-1) ?? [];
    const role = nodes.get(largest[0])?.role?.en;
    const others = [];
    for (const name of groups.filter((group) => group !== largest).flat()) {
      const isPeer = role && nodes.get(name).role?.en === role;
      (isPeer ? largest : others).push(name);
    }
    while (others.length > largest.length + 1) largest.push(others.pop());
    return [others, largest];
  }

  // The nodes and the message between them

  function logOf(node, before) {
    const known = new Set(before.log?.map(String));
    const entries = node.log.map(([label, state]) =>
      set(element(`span.entry.${state}.${known.has(`${label},${state}`) ? "" : "changed"}`, label), { title: word(state) }));
    if (!entries.length) return element("div.log.muted", word("empty"));
    const committed = node.log.findLastIndex(([, state]) => state === "committed") + 1;
    if (node.marker) entries.splice(committed, 0, element("span.marker", node.marker[language()]));
    return element("div.log", entries);
  }

  function stateOf(node, before = node) {
    const facts = [...node.facts].map(([key, { label, value }]) => element(
      "div",
      element("dt", label[language()]),
      element(before.facts.get(key)?.value.en === value.en ? "dd" : "dd.changed", value[language()]),
    ));
    const role = node.status !== "down" && node.role?.en && element(`span.badge.${node.leads ? "accent" : "plain"}`, node.role[language()]);
    const caption = node.caption?.[language()] ?? node.name;
    const status = node.status !== "up" && element("span.badge.bad", word(node.status));
    return element("div", element("header", element("b", node.name, caption !== node.name && element("small.muted", caption)), role, status), facts.length && element("dl", facts), node.log && logOf(node, before));
  }

  // All but the first child of a card are invisible. They reserve the space for each state, so that nothing moves.
  function cardOf(name, scene) {
    const states = [...new Set(scene.map(({ nodes }) => nodes.get(name)))].filter(Boolean).map((node) => stateOf(node));
    const card = element("div.node", element("div"), ...new Map(states.map((state) => [state.textContent, state])).values());
    card.dataset.name = name;
    return card;
  }

  function drawCard(card, step, previous) {
    const { name } = card.dataset;
    const node = step.nodes.get(name) ?? blank(name);
    card.firstChild.replaceWith(stateOf(node, previous?.nodes.get(name) ?? blank(name)));
    card.dataset.status = step.nodes.has(name) ? node.status : "absent";
    card.classList.toggle("leads", Boolean(node.leads) && node.status !== "down");
    card.classList.toggle("active", name === step.source || (name === step.target && step.kind !== "lost"));
  }

  // A message travels between the two rows, or beside the single column of a narrow screen, so it crosses no node.
  function routeOf(step) {
    const stage = find(".stage").getBoundingClientRect();
    const channel = find(".channel").getBoundingClientRect();
    const [from, to] = [step.source, step.target].map((name) => {
      const box = find(`.node[data-name="${CSS.escape(name)}"]`).getBoundingClientRect();
      if (!channel.height) return { end: [box.left - stage.left - 4, box.top - stage.top + 20], bend: [8, box.top - stage.top + 20] };
      const x = box.left + box.width / 2 - stage.left;
      const [y, direction] = box.top < channel.top ? [box.bottom - stage.top, 1] : [box.top - stage.top, -1];
      return { end: [x, y + 5 * direction], bend: [x, y + 0.75 * channel.height * direction] };
    });
    return `M ${from.end} C ${from.bend} ${to.bend} ${to.end}`;
  }

  function drawMessage() {
    const step = shown;
    find(".flight")?.remove();
    if (!step?.target || !find(".node")) return;
    const route = routeOf(step);
    const lost = step.kind === "lost";
    // Only the name of a protocol's message, such as Prepare, is the same in all languages.
    const name = step.text.en.match(/^[\w+-]+/)?.[0];
    const packet = element("span.packet", lost && "✕", name && step.text.zh.includes(name) && element("span", name));
    const head = element("span.head");
    packet.style.offsetPath = head.style.offsetPath = `path("${route}")`;
    const line = shape("svg", {}, shape("path", { d: route, pathLength: 100 }));
    find(".stage").append(set(element(`div.flight.${step.kind}`, line, !lost && head, packet), { ariaHidden: "true" }));
  }

  function buildNodes(scene, rows) {
    const [upper, lower] = rows.map((names) => element("div.row", names.map((name) => cardOf(name, scene))));
    find(".stage").replaceChildren(upper, element("div.channel"), lower);
    find(".backdrop").hidden = !find(".node");
    find(".legend").hidden = !find(".stage .log");
  }

  // The sequence diagram, in the markup of sequence.css

  function buildHistory(scene, names, seek) {
    const x = (name) => (name ? (100 * (names.indexOf(name) + 0.5)) / names.length : 50);
    const rows = scene.map((step) => {
      const direction = x(step.target) > x(step.source) ? "right" : "left";
      const arrow = step.target && set(element(`div.arrow.${direction}.${step.kind === "lost" ? "stopped" : ""}`), { role: "img", ariaLabel: placeOf(step) });
      const row = set(element(`li.${toneOf(step)}`, arrow, element("div.note", step.text[language()])), { onclick: () => seek(step.index) });
      row.style.setProperty("--x", x(step.source));
      row.style.setProperty("--to", x(step.target));
      return row;
    });
    const lines = names.map((name) => shape("line", { class: "plain", x1: `${x(name)}%`, x2: `${x(name)}%`, y2: "100%" }));
    const sequence = find(".sequence");
    sequence.style.setProperty("--lanes", names.length);
    sequence.replaceChildren(
      element("div.heads", names.map((name) => element("span.plain", name))),
      element("div.steps", shape("svg", { class: "lifelines", "aria-hidden": true }, ...lines), element("ol", rows)),
    );
  }

  // The whole picture

  function backdrop() {
    const legend = element("div.legend", ["committed", "pending", "discarded"].map((state) => element(`span.entry.${state}`, word(state))));
    return element("div.backdrop", element("div.stage"), legend);
  }

  // `rows` has the names of the upper and the lower nodes. A click on a step calls `seek` with its index.
  function build(scene, rows, seek) {
    buildNodes(scene, rows);
    buildHistory(scene, rows.flat(), seek);
  }

  function draw(step, previous) {
    shown = step;
    find(".stage").className = `stage ${toneOf(step)}`;
    for (const card of root.querySelectorAll(".node")) drawCard(card, step, previous);
    for (const [row, { index }] of step.scene.entries()) set(find(".steps ol").children[row], { hidden: index > step.index, ariaCurrent: index === step.index ? "step" : null });
    find("#sentence").replaceChildren(
      element("div", element(`span.badge.${toneOf(step)}`, word(step.kind)), step.source && element("code", placeOf(step)), step.source && step.at && element("code.muted.end", `${step.at.toFixed(3)} s`)),
      element("p.text", step.text[language()]),
    );
    drawMessage();
    find(".sequence").scrollTop = find(".sequence").scrollHeight;
  }

  // Scrolls the nodes into the part of the screen that the narration leaves free. If they do not all fit, those of the
  // step are shown, or at least its receiver.
  function reveal() {
    // A reader who has scrolled on to the sequence diagram or the source stays there.
    if (!shown || find(".narration").getBoundingClientRect().bottom < innerHeight / 2) return;
    const free = innerHeight - find(".narration").offsetHeight;
    const acting = [shown.source, shown.target].filter(Boolean).map((name) => find(`.node[data-name="${CSS.escape(name)}"]`));
    const whole = find(".backdrop");
    for (const part of whole.offsetHeight + 8 <= free ? [whole] : acting) {
      const { top, bottom } = part.getBoundingClientRect();
      scrollBy(0, Math.min(top - 4, Math.max(bottom + 4 - free, 0)));
    }
  }

  addEventListener("resize", drawMessage);
  document.fonts.addEventListener("loadingdone", drawMessage);
  return { find, word, element, set, button, sourceLink, onSpace, stepsOf, rowsOf, backdrop, build, draw, reveal };
}
