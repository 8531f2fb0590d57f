// Plays the events of a demo (see demos/events.py): in the console while it runs, or from a recording in one file.
"use strict";

{
  const WORDS = {
    run: ["Run the demo", "运行演示"],
    again: ["Run again", "重新运行"],
    replay: ["Watch a recorded run", "观看录制的运行"],
    invitation: ["The demo starts real servers and clients. You then follow their messages at your own pace.", "演示会启动真实的服务器和客户端，你可以按自己的节奏逐条查看它们的消息。"],
    readOnly: ["This console is read-only. To run demos, start it with --write or --faults.", "此控制台是只读的。要运行演示，请在启动时加上 --write 或 --faults。"],
    installing: ["The first run installs what the demo needs…", "首次运行，正在安装演示所需的软件…"],
    starting: ["The processes are starting…", "正在启动进程…"],
    running: ["Running", "运行中"],
    passed: ["All checks passed", "全部校验通过"],
    recorded: ["Recorded run: all checks passed", "录制的运行：全部校验通过"],
    failure: ["The demo failed", "演示失败"],
    play: ["Play", "播放"],
    pause: ["Pause", "暂停"],
    back: ["Previous step", "上一步"],
    next: ["Next step", "下一步"],
    step: ["Step", "步骤"],
    speed: ["Speed", "速度"],
    keys: ["← → step · Space plays and pauses", "← → 单步 · 空格键播放或暂停"],
    history: ["This part so far", "本部分到目前为止的过程"],
    rule: ["Source of the rule", "机制的源码"],
    demo: ["Source of the demo", "演示的源码"],
    theme: ["Light or dark", "浅色或深色"],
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
  const POLL_MS = 500;
  const STEP_MS = 1000;
  const READING_MS_PER_CHARACTER = 25;

  const page = document.documentElement;
  const player = document.getElementById("player");
  const lesson = JSON.parse(player.dataset.lesson);
  const runUrl = player.dataset.run;
  const recording = { events: lesson.events, recorded: true };
  const saved = runUrl && JSON.parse(sessionStorage.getItem(runUrl));

  let language = [page.lang, ...navigator.languages].map((tag) => tag.slice(0, 2)).find((tag) => tag in lesson.title) ?? "en";
  let run = saved?.run ?? (runUrl ? { events: [] } : recording);
  let position = saved?.position ?? 0;
  let steps = [];
  let playing = false;
  let speed = 1;
  let timer;
  let builtScene;

  const find = (selector) => player.querySelector(selector);
  const word = (key) => WORDS[key][language === "zh" ? 1 : 0];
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
    if (node.marker) entries.splice(committed, 0, element("span.marker", node.marker[language]));
    return element("div.log", entries);
  }

  function stateOf(node, before = node) {
    const facts = [...node.facts].map(([key, { label, value }]) => element(
      "div",
      element("dt", label[language]),
      element(before.facts.get(key)?.value.en === value.en ? "dd" : "dd.changed", value[language]),
    ));
    const role = node.status !== "down" && node.role?.en && element(`span.badge.${node.leads ? "accent" : "plain"}`, node.role[language]);
    const status = node.status !== "up" && element("span.badge.bad", word(node.status));
    return element("div", element("header", element("b", node.name), role, status), facts.length && element("dl", facts), node.log && logOf(node, before));
  }

  // All but the first child of a card are invisible. They reserve the space for each state, so that nothing moves.
  function cardOf(name, scene) {
    const states = [...new Set(scene.map(({ nodes }) => nodes.get(name)))].filter(Boolean).map((node) => stateOf(node));
    const card = element("div.node", element("div"), ...new Map(states.map((state) => [state.textContent, state])).values());
    card.dataset.name = name;
    return card;
  }

  function drawCard(card, step) {
    const { name } = card.dataset;
    const node = step.nodes.get(name) ?? blank(name);
    card.firstChild.replaceWith(stateOf(node, steps[step.index - 1]?.nodes.get(name) ?? blank(name)));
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
    const step = steps[position];
    find(".flight")?.remove();
    if (!step?.target) return;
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

  function buildStage(scene) {
    const [upper, lower] = rowsOf(scene).map((names) => element("div.row", names.map((name) => cardOf(name, scene))));
    find(".stage").replaceChildren(upper, element("div.channel"), lower);
    find(".backdrop").hidden = !find(".node");
    find(".legend").hidden = !find(".stage .log");
  }

  // The sequence diagram, in the markup of sequence.css

  function buildHistory(scene) {
    const names = rowsOf(scene).flat();
    const x = (name) => (name ? (100 * (names.indexOf(name) + 0.5)) / names.length : 50);
    const rows = scene.map((step) => {
      const direction = x(step.target) > x(step.source) ? "right" : "left";
      const arrow = step.target && set(element(`div.arrow.${direction}.${step.kind === "lost" ? "stopped" : ""}`), { role: "img", ariaLabel: placeOf(step) });
      const row = set(element(`li.${toneOf(step)}`, arrow, element("div.note", step.text[language])), { onclick: () => seek(step.index) });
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

  // The page

  function drawSentence(step) {
    const context = steps.slice(0, position).findLast(({ kind }) => kind === "say" || kind === "part");
    find("#sentence").replaceChildren(
      element("div", element(`span.badge.${toneOf(step)}`, word(step.kind)), step.source && element("code", placeOf(step)), step.source && element("code.muted.end", `${step.at.toFixed(3)} s`)),
      element("p.text", step.text[language]),
      element("p.muted", step.kind !== "part" && context?.kind === "say" && context.text[language]),
    );
  }

  function drawProgress() {
    const failure = steps.find(({ kind }) => kind === "failure");
    const [verdict, tone] = failure ? ["failure", "bad"] : run.running ? ["running", "warn"] : [run.recorded ? "recorded" : "passed", "good"];
    set(find("#verdict"), { className: `badge ${tone}`, textContent: word(verdict), hidden: !steps.length });
    set(find("#failure"), { hidden: !failure }).replaceChildren(element("strong", word("failure")), failure?.text[language] ?? "");
    const allowed = "allowed" in player.dataset;
    set(find("#run"), { hidden: !allowed, disabled: run.running, textContent: word(steps.length && !run.recorded ? "again" : "run"), className: steps.length ? "" : "primary" });
    find("#replay").hidden = run.recorded || run.running || (steps.length > 0 && !failure);
    set(find(".empty"), { hidden: steps.length > 0, textContent: word(run.running ? (run.installing ? "installing" : "starting") : allowed ? "invitation" : "readOnly") });
    find(".screen").hidden = find(".history").hidden = !steps.length;
    const parts = steps.filter(({ kind }) => kind === "part");
    parts.forEach((part, number) => {
      const tab = find(".parts").children[number] ?? find(".parts").appendChild(button(`part-${number + 1}`, part.text[language], () => seek(part.index)));
      tab.ariaCurrent = part === parts.findLast(({ index }) => index <= position) ? "step" : null;
    });
    set(find("#position"), { max: steps.length - 1, value: position });
    find("#count").textContent = `${position + 1} / ${steps.length}`;
    find("#play").textContent = word(playing ? "pause" : "play");
  }

  function draw() {
    drawProgress();
    const step = steps[position];
    if (!step) return;
    if (step.scene !== builtScene) {
      builtScene = step.scene;
      buildStage(step.scene);
      buildHistory(step.scene);
    }
    find(".stage").className = `stage ${toneOf(step)}`;
    for (const card of player.querySelectorAll(".node")) drawCard(card, step);
    step.scene.forEach(({ index }, row) => set(find(".steps ol").children[row], { hidden: index > position, ariaCurrent: index === position ? "step" : null }));
    drawSentence(step);
    drawMessage();
    find(".sequence").scrollTop = find(".sequence").scrollHeight;
  }

  // The console has its own heading and switches.
  function heading() {
    page.lang = language === "zh" ? "zh-CN" : "en";
    document.title = `${lesson.title[language]} · Quorate`;
    const switchLanguage = () => {
      language = language === "zh" ? "en" : "zh";
      build();
    };
    const switchTheme = () => {
      const dark = page.dataset.theme ? page.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
      page.dataset.theme = dark ? "light" : "dark";
    };
    const logo = set(element("img"), { src: document.querySelector("link[rel=icon]").href, alt: "Quorate", width: 26 });
    const tools = element("div.tools.end", button("language", language === "zh" ? "EN" : "中文", switchLanguage), button("theme", element("span.icon.theme"), switchTheme, word("theme")));
    return element("header.actions", logo, element("h1", lesson.title[language]), tools);
  }

  function controls() {
    const changeSpeed = ({ target }) => {
      speed = speed === 4 ? 0.5 : 2 * speed;
      target.textContent = `${speed}×`;
    };
    return element(
      "div.transport",
      button("back", "←", () => seek(position - 1), word("back")),
      set(button("play", "", toggle), { className: "primary" }),
      button("next", "→", () => seek(position + 1), word("next")),
      set(element("input"), { id: "position", type: "range", ariaLabel: word("step"), oninput: ({ target }) => seek(target.valueAsNumber) }),
      set(element("code.muted"), { id: "count" }),
      button("speed", `${speed}×`, changeSpeed, word("speed")),
      element("small.muted.minor", word("keys")),
    );
  }

  function build() {
    const link = set(element("a.end", word("rule")), { href: "#rule", onclick: () => set(find("#rule"), { open: true }) });
    const legend = element("div.legend", ["committed", "pending", "discarded"].map((state) => element(`span.entry.${state}`, word(state))));
    const narration = element("div.narration", set(element("div"), { id: "sentence", ariaLive: "polite" }), controls());
    player.replaceChildren(
      runUrl ? "" : heading(),
      element("div.actions", element("span.muted", lesson.problem[language]), link, set(element("span"), { id: "verdict" }), button("replay", word("replay"), () => load(recording)), button("run", "", start)),
      set(element("div.notice.bad"), { id: "failure", role: "alert" }),
      element("p.card.empty"),
      element("section.card.screen", element("nav.parts"), element("div.backdrop", element("div.stage"), legend), narration),
      element("section.card.history", element("header", element("h2", word("history"))), element("div.sequence")),
      ...Object.entries(lesson.sources).map(([id, { path, code }]) =>
        set(element("details.card", element("summary", word(id), element("code.muted", path)), element("pre.value", code)), { id })),
    );
    builtScene = null;
    draw();
  }

  // Playing

  function seek(index, play = false) {
    position = Math.max(0, Math.min(index, steps.length - 1));
    playing = play && (run.running || position < steps.length - 1);
    clearTimeout(timer);
    if (playing) timer = setTimeout(advance, (STEP_MS + READING_MS_PER_CHARACTER * (steps[position]?.text.en.length ?? 0)) / speed);
    draw();
  }

  function advance() {
    if (run.running && position >= steps.length - 1) timer = setTimeout(advance, POLL_MS);
    else seek(position + 1, true);
  }

  function toggle() {
    const ended = !run.running && position === steps.length - 1;
    seek(ended && !playing ? 0 : position, !playing);
  }

  function load(next) {
    [run, steps, position] = [next, stepsOf(next), 0];
    build();
    seek(0, true);
  }

  function start() {
    load({ events: [], running: true });
    poll("POST");
  }

  // The console ends a run when no page polls it any more.
  async function poll(method) {
    const known = run.events.length;
    try {
      const response = await fetch(globalThis.withToken?.(runUrl) ?? runUrl, { method });
      if (!response.ok) throw new Error(await response.text());
      run = await response.json();
    } catch ({ message }) {
      run = { ...run, running: false, error: message };
    }
    const [shown, wasOpen] = [steps[position], steps[position]?.scene === steps.at(-1)?.scene];
    steps = stepsOf(run);
    if (!shown || position >= steps.length) seek(0, true);
    else if (wasOpen && run.events.length > known) {
      // The picture may have gained nodes or state, but its message has been sent already.
      draw();
      for (const animation of find(".stage").getAnimations({ subtree: true })) animation.finish();
    } else drawProgress();
    if (run.running) setTimeout(poll, POLL_MS, "GET");
  }

  addEventListener("keydown", (event) => {
    if (!steps.length || event.altKey || event.ctrlKey || event.metaKey || event.target.closest("details")) return;
    const index = { ArrowLeft: position - 1, ArrowRight: position + 1, Home: 0, End: steps.length }[event.key];
    if (index !== undefined) seek(index);
    else if (event.key === " " && !event.target.closest("button")) toggle();
    else return;
    event.preventDefault();
  });
  // The console's switch of the language reloads the page.
  if (runUrl) addEventListener("pagehide", () => sessionStorage.setItem(runUrl, JSON.stringify({ run, position })));
  addEventListener("resize", drawMessage);
  document.fonts.addEventListener("loadingdone", drawMessage);

  steps = stepsOf(run);
  build();
  if (run.running) poll("GET");
}
