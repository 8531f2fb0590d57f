// The playground. The page keeps only the list of moves, in its URL. The console replays it (see demos/playground).
"use strict";

{
  const WORDS = {
    free: ["Free play", "自由探索"],
    hint: ["Hint", "提示"],
    solution: ["Play the solution", "播放解法"],
    solved: ["Solved", "挑战成功"],
    holds: ["The guarantee holds", "保证成立"],
    violated: ["The guarantee is violated", "保证被破坏"],
    links: ["Cut or repair a link:", "切断或恢复链路："],
    inFlight: ["Messages in flight", "传输中的消息"],
    noMessage: ["No message is in flight.", "没有传输中的消息。"],
    waits: ["waits its turn", "排队中"],
    unreachable: ["lost", "已丢失"],
    run: ["Run", "运行"],
    pause: ["Pause", "暂停"],
    runs: ["Deliver the messages, and let time pass", "自动投递消息，并让时间流逝"],
    undo: ["Undo", "撤销"],
    reset: ["Start again", "重新开始"],
    share: ["Copy link", "复制链接"],
    copied: ["Copied", "已复制"],
    source: ["Source", "源码"],
    rule: ["Source of the last rule", "上一步规则的源码"],
    history: ["The latest moves. Click one to go back to it.", "最近的操作。点击某一步可以回到该步。"],
    full: ["This session has reached its limit of moves. Undo some, or start again.", "本次操作已达到步数上限。请撤销几步，或重新开始。"],
    failed: ["The console cannot make this move", "控制台无法执行这一步"],
    // These keys are the letters of the moves.
    d: ["Deliver", "投递"],
    x: ["Drop", "丢弃"],
    c: ["Duplicate", "重复"],
    w: ["Send a write", "发送写入"],
    t: ["Fire timeout", "触发超时"],
    k: ["Crash", "宕机"],
    r: ["Restart", "重启"],
    e: ["Erase disk", "清空磁盘"],
  };
  const RUN_MS = 700;
  // Run pauses after this many moves, because two proposers can outbid each other for ever.
  const RUN_MAX = 100;
  const SOLUTION_MS = 1400;

  const player = document.getElementById("player");
  const playground = JSON.parse(player.dataset.playground);
  const { names, challenges } = playground;
  const language = document.documentElement.lang.slice(0, 2);
  const stage = createStage(player, () => language, WORDS);
  const { find, word, element, set, button } = stage;
  const parameters = new URLSearchParams(location.search);

  let challenge = challenges[parameters.get("challenge") - 1];
  let moves = [];
  let state;
  // While the page plays by itself, this returns its next move, or nothing.
  let automatic = null;
  let paused = null;
  let runsUntil = 0;
  let timer;
  let work = Promise.resolve();

  // Moves

  async function load(list) {
    const url = `${player.dataset.api}&moves=${encodeURIComponent(list.join("."))}`;
    const response = await fetch(globalThis.withToken?.(url) ?? url);
    if (!response.ok) throw new Error(await response.text());
    [state, moves] = [await response.json(), list];
    const here = new URL(location);
    if (challenge) here.searchParams.set("challenge", challenges.indexOf(challenge) + 1);
    else here.searchParams.delete("challenge");
    // Even an empty list is stated, because a challenge's URL without one means its start.
    here.searchParams.set("moves", list.join("."));
    history.replaceState(null, "", here);
    draw();
  }

  // Requests run one at a time. `change` returns the new moves when its turn has come, or nothing.
  function update(change) {
    work = work.then(async () => {
      const list = change();
      if (!list) return;
      player.ariaBusy = "true";
      clearTimeout(timer);
      try {
        await load(list);
        find("#failure").hidden = true;
      } catch ({ message }) {
        automatic = null;
        set(find("#failure"), { hidden: false }).replaceChildren(element("strong", word("failed")), language === "en" ? message : "");
      }
      player.ariaBusy = "false";
      schedule();
    });
  }

  function play(move) {
    if (automatic !== byItself) automatic = null;
    paused = null;
    runsUntil = moves.length + RUN_MAX;
    update(() => state.moves.includes(move) && [...moves, move]);
  }

  function jump(list) {
    automatic = paused = null;
    update(list);
  }

  const byItself = () => state.next;

  function schedule() {
    clearTimeout(timer);
    if (automatic === byItself ? moves.length >= runsUntil : !automatic?.()) automatic = null;
    find("#run").textContent = word(automatic ? "pause" : "run");
    if (automatic?.()) timer = setTimeout(update, automatic === byItself ? RUN_MS : SOLUTION_MS, () => automatic?.() && [...moves, automatic()]);
  }

  function toggle() {
    [automatic, paused] = automatic ? [null, automatic] : [paused ?? byItself, null];
    runsUntil = moves.length + RUN_MAX;
    schedule();
  }

  function begin(chosen) {
    challenge = chosen;
    find("#hint").hidden = true;
    jump(() => chosen?.start ?? []);
  }

  function playSolution() {
    const all = [...challenge.start, ...challenge.solution];
    begin(challenge);
    automatic = () => all[moves.length];
  }

  // The page

  function moveButton(move, label = word(move[0])) {
    const created = button("", label, () => play(move));
    created.dataset.move = move;
    return set(created, { disabled: !state.moves.includes(move) });
  }

  function messageRow({ nodes, text }, controls) {
    return element("li", element("span", element("code", nodes.map((node) => names[node]).join(" → ")), text[language]), controls);
  }

  // A link delivers in order, so only its oldest message has buttons.
  function drawMessages() {
    const routes = state.flight.map(({ nodes }) => nodes.join(""));
    const rows = state.flight.map((message, index) => {
      const isOldest = routes.indexOf(routes[index]) === index;
      return messageRow(message, isOldest ? [..."dxc"].map((verb) => moveButton(verb + routes[index])) : element("small.muted", word("waits")));
    });
    const swallowed = state.swallowed.map((message) => set(messageRow(message, element("small.muted", word("unreachable"))), { className: "swallowed" }));
    const list = [...rows, ...swallowed];
    find("#messages").replaceChildren(element("h2", word("inFlight")), ...(list.length ? list : [element("li.muted", word("noMessage"))]));
  }

  function drawTask() {
    const index = challenges.indexOf(challenge);
    [...find(".parts").children].forEach((tab, number) => set(tab, { ariaCurrent: number === index + 1 ? "step" : null }));
    find("#task").textContent = (challenge?.task ?? playground.guarantee)[language];
    find("#hint").textContent = challenge?.hint[language] ?? "";
    find("#show-hint").hidden = find("#solution").hidden = !challenge;
    set(find("#solved"), { hidden: !state.solved[index] }).replaceChildren(element("strong", word("solved")), challenge?.insight[language] ?? "");
    const verdict = state.violation ? `${word("violated")}: ${state.violation[language]}` : word("holds");
    set(find("#verdict"), { className: state.violation ? "notice bad" : "badge good", textContent: verdict, title: playground.guarantee[language] });
  }

  function drawRule() {
    const { rule } = state;
    const link = rule && set(element("a", word("source")), { href: "#rule", onclick: () => set(find("#rule"), { open: true }) });
    const text = moves.length < playground.movesMax ? rule?.text[language] : word("full");
    find("#reason").replaceChildren(text ?? "", link ?? "");
    find("#rule").hidden = !rule;
    find("#rule code").textContent = rule?.path ?? "";
    find("#rule pre").textContent = rule?.code ?? "";
  }

  function draw() {
    const focused = document.activeElement.dataset.move;
    const notices = () => player.querySelectorAll(".task .notice:not([hidden])").length;
    const noticesBefore = notices();
    const omitted = moves.length - state.events.filter(({ type }) => type === "Step").length;
    const opening = omitted ? { en: "…", zh: "……" } : playground.firstMove;
    const steps = stage.stepsOf({ events: [{ type: "Step", kind: "say", text: opening }, ...state.events] });
    const rows = [false, true].map((hasDisk) => names.filter((_, node) => playground.disks.includes(node) === hasDisk));
    stage.build(steps, rows, (index) => jump(() => moves.slice(0, omitted + index)));
    names.forEach((name, node) => {
      const possible = [..."wtkre"].map((verb) => verb + node).filter((move) => state.moves.includes(move));
      if (possible.length) find(`.node[data-name="${name}"]`).append(element("footer", possible.map((move) => moveButton(move))));
    });
    const links = state.links.map(({ nodes, isCut }) =>
      set(moveButton((isCut ? "h" : "p") + nodes.join(""), nodes.map((node) => names[node]).join(" – ")), { ariaPressed: isCut }));
    find(".links").replaceChildren(element("span.muted", word("links")), ...links);
    drawTask();
    drawRule();
    drawMessages();
    find("#undo").disabled = !moves.length;
    find("#count").textContent = `${moves.length} / ${playground.movesMax}`;
    find("#share").textContent = word("share");
    stage.draw(steps.at(-1), steps.at(-2) ?? steps[0]);
    if (notices() > noticesBefore) find(".task").scrollIntoView({ block: "nearest" });
    else stage.reveal();
    if (focused) (find(`[data-move="${focused}"]`) ?? find("#messages button"))?.focus({ preventScroll: true });
  }

  async function share({ target }) {
    await navigator.clipboard.writeText(location.href);
    target.textContent = word("copied");
  }

  const identified = (name, id, ...children) => set(element(name, ...children), { id });
  const hidden = (name, id) => set(identified(name, id), { hidden: true });
  const tabs = [undefined, ...challenges].map((each, number) =>
    button(`challenge-${number}`, each ? `${number}. ${each.title[language]}` : word("free"), () => begin(each)));
  const task = element(
    "div.task",
    identified("p", "task"),
    button("show-hint", word("hint"), () => set(find("#hint"), { hidden: !find("#hint").hidden })),
    button("solution", word("solution"), playSolution),
    set(identified("span", "verdict"), { role: "status" }),
    hidden("p.muted", "hint"),
    set(hidden("div.notice.good", "solved"), { role: "status" }),
  );
  const transport = element(
    "div.transport",
    set(button("run", word("run"), toggle), { className: "primary", title: word("runs") }),
    button("undo", word("undo"), () => jump(() => moves.slice(0, -1))),
    button("reset", word("reset"), () => begin(challenge)),
    // A browser offers the clipboard only to pages on localhost or with TLS.
    set(button("share", word("share"), share), { hidden: !navigator.clipboard }),
    identified("code.muted", "count"),
  );
  const story = set(element("div.story", identified("div", "sentence"), identified("p", "reason")), { ariaLive: "polite" });
  const backdrop = stage.backdrop();
  backdrop.append(element("div.links"));
  player.replaceChildren(
    set(hidden("div.notice.bad", "failure"), { role: "alert" }),
    element("section.card.screen", element("nav.parts", tabs), task, backdrop, element("div.narration", story, identified("ul", "messages"), transport)),
    identified("details.card", "rule", element("summary", word("rule"), element("code.muted")), element("pre.value")),
    element("p.muted.intro", playground.note[language]),
    element("section.card.history", element("header", element("h2", word("history"))), element("div.sequence")),
  );
  // The first request leaves a page that works, even if the URL has a move that is not possible.
  update(() => challenge?.start ?? []);
  update(() => parameters.get("moves")?.split(".").filter(Boolean));
}
