// The playground. The page keeps only the list of moves, in its URL. The console replays it, or python.js (see demos/playground).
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
    failed: ["The move could not be made", "无法执行这一步"],
    damaged: ["This link is damaged", "这个链接已损坏"],
    kept: ["It was cut, edited, or made with another version of Quorate. Its moves are kept as far as they are valid.", "它被截断或修改过，或者来自另一个版本的 Quorate。其中有效的操作已保留。"],
    loading: ["Loading Python, which runs the servers' own code in this page…", "正在加载 Python，它会在本页面中运行服务器自己的代码…"],
    unloaded: ["The playground could not be loaded", "演练场加载失败"],
    retry: ["Reload the page to try again. It must come from a web server, and not from a file.", "请刷新页面重试。页面必须来自 Web 服务器，不能直接打开文件。"],
    // These keys are the letters of the moves.
    d: ["Deliver", "投递"],
    x: ["Drop", "丢弃"],
    c: ["Duplicate", "重复"],
    w: ["Send a write", "发送写入"],
    t: ["Fire timeout", "触发超时"],
    k: ["Crash", "宕机"],
    r: ["Restart", "重启"],
    e: ["Erase disk", "清空磁盘"],
    n: ["Let time pass", "让时间流逝"],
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

  let challenge = challenges[Number(parameters.get("challenge")) - 1];
  let moves = [];
  let state;
  // While the page plays by itself, this returns its next move, or nothing.
  let automatic = null;
  let paused = null;
  let runsUntil = 0;
  let timer;
  let work = Promise.resolve();

  // The replay

  async function replayInConsole(text) {
    const response = await fetch(`${player.dataset.api}&moves=${encodeURIComponent(text)}`);
    if (!response.ok) throw new Error(`${response.status} ${response.statusText}`);
    return response.json();
  }

  let worker;
  const replayInWorker = (text) => new Promise((resolve, reject) => {
    worker ??= new Worker(player.dataset.worker, { type: "module" });
    worker.onerror = () => reject(new Error(player.dataset.worker));
    worker.onmessage = ({ data }) => {
      if (data.state) resolve(data.state);
      else if (data.error) reject(new Error(data.error));
      // With all bytes here, Python still has to start. A bar without a value shows that.
      else if (data.loaded < Number(player.dataset.size)) find("progress").value = data.loaded;
      else find("progress").removeAttribute("value");
    };
    worker.postMessage({ name: playground.name, moves: text });
  });

  const replay = player.dataset.worker ? replayInWorker : replayInConsole;

  // The URL

  // Any start of a list of moves is valid too, so only this number shows that a link was cut. It precedes the moves.
  const checksum = (...texts) => [...texts.join(" ")].reduce((sum, letter) => (31 * sum + letter.codePointAt(0)) % 46649, 0).toString(36);

  function writeUrl() {
    const [number, text] = [challenge ? String(challenges.indexOf(challenge) + 1) : "", moves.join(".")];
    // Even an empty list is stated, because a challenge's URL without one means its start.
    const query = { name: parameters.get("name"), check: checksum(number, text), challenge: number || null, moves: text };
    history.replaceState(null, "", `?${new URLSearchParams(Object.entries(query).filter(([, value]) => value !== null))}`);
  }

  async function openUrl() {
    const [check, number, text] = ["check", "challenge", "moves"].map((name) => parameters.get(name));
    const list = text === null ? (challenge?.start ?? []) : text.split(".").filter(Boolean);
    await load(list);
    const isIntact = moves.length === list.length && (number === null || challenge) && (check === null || check === checksum(number ?? "", text ?? "?"));
    if (!isIntact) warn("damaged", word("kept"));
  }

  function warn(key, detail) {
    set(find("#failure"), { hidden: false }).replaceChildren(element("strong", word(key)), detail);
    find("#failure").scrollIntoView({ block: "nearest" });
  }

  // Moves

  async function load(list) {
    state = await replay(list.slice(0, playground.movesMax).map((move) => move.slice(0, 4)).join("."));
    moves = list.slice(0, state.played);
    find("#failure").hidden = find("#loading").hidden = true;
    find("#game").hidden = false;
    writeUrl();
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
      } catch ({ message }) {
        automatic = null;
        warn("failed", message);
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

  function moveButton(move, label = state.labels[move]?.[language] ?? word(move[0])) {
    // The second click of a double click would hit the button that has taken the place of the first.
    const created = button("", label, ({ detail }) => detail === 2 || play(move));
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
      return messageRow(message, isOldest ? playground.messageVerbs.map((verb) => moveButton(verb + routes[index])) : element("small.muted", word("waits")));
    });
    const swallowed = state.swallowed.map((message) => set(messageRow(message, element("small.muted", word("unreachable"))), { className: "swallowed" }));
    const list = [...rows, ...swallowed];
    find("#messages").replaceChildren(element("h2", word("inFlight")), ...(list.length ? list : [element("li.muted", word("noMessage"))]));
  }

  function drawTask() {
    const index = challenges.indexOf(challenge);
    for (const [number, tab] of tabs.entries()) tab.ariaCurrent = number === index + 1 ? "step" : null;
    find("#task").textContent = (challenge?.task ?? playground.guarantee)[language];
    find("#hint").textContent = challenge?.hint[language] ?? "";
    find("#show-hint").hidden = find("#solution").hidden = !challenge;
    set(find("#solved"), { hidden: !state.solved[index] }).replaceChildren(element("strong", word("solved")), challenge?.insight[language] ?? "");
    find("#success").hidden = !state.solved[index];
    const verdict = state.violation ? `${word("violated")}: ${state.violation[language]}` : word("holds");
    set(find("#verdict"), { className: state.violation ? "notice bad" : "badge good", textContent: verdict, title: playground.guarantee[language] });
  }

  function drawRule() {
    const { rule } = state;
    const link = rule && stage.sourceLink("a", word("source"));
    const text = moves.length < playground.movesMax ? rule?.text[language] : word("full");
    find("#reason").replaceChildren(text ?? "", link ?? "");
    find("#rule").hidden = !rule;
    find("#rule code").textContent = rule?.path ?? "";
    find("#rule pre").textContent = rule?.code ?? "";
  }

  function draw() {
    const focused = document.activeElement.getAttribute("data-move");
    const notices = () => player.querySelectorAll(".task .notice:not([hidden])").length;
    const [noticesBefore, wasSolved] = [notices(), !find("#solved").hidden];
    const omitted = moves.length - state.events.filter(({ type }) => type === "Step").length;
    const opening = omitted ? { en: "…", zh: "……" } : playground.firstMove;
    const events = state.events.map((event) => ({ ...event, caption: playground.captions[event.name] }));
    const steps = stage.stepsOf({ events: [{ type: "Step", kind: "say", text: opening }, ...events], error: null });
    const rows = [false, true].map((isLower) => names.filter((_, node) => playground.lowerRow.includes(node) === isLower));
    stage.build(steps, rows, (index) => jump(() => moves.slice(0, omitted + index)));
    names.forEach((name, node) => {
      const possible = [..."watkre"].flatMap((verb) => state.moves.filter((move) => move.startsWith(verb + node)));
      if (possible.length) find(`.node[data-name="${name}"]`).append(element("footer", possible.map((move) => moveButton(move))));
    });
    const links = state.links.map(({ nodes, ends, isCut }) =>
      set(moveButton((isCut ? "h" : "p") + nodes.join(""), ends.map((end) => end[language]).join(" – ")), { ariaPressed: isCut }));
    find(".links").replaceChildren(links.length ? element("span.muted", word("links")) : "", ...links, state.moves.includes("n") ? set(moveButton("n"), { className: "end" }) : "");
    drawTask();
    drawRule();
    drawMessages();
    find("#undo").disabled = !moves.length;
    find("#count").textContent = `${moves.length} / ${playground.movesMax}`;
    find("#share").textContent = word("share");
    stage.draw(steps.at(-1), steps.at(-2) ?? steps[0]);
    // The next move would scroll the explanation away.
    if (!wasSolved && !find("#solved").hidden) automatic = paused = null;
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
    set(button("success", "✓", () => find(".task").scrollIntoView(), word("solved")), { className: "good" }),
    identified("code.muted", "count"),
  );
  const story = set(element("div.story", identified("div", "sentence"), identified("p", "reason")), { ariaLive: "polite" });
  const backdrop = stage.backdrop();
  backdrop.append(element("div.links"));
  const bar = set(element("progress"), { max: Number(player.dataset.size ?? 1), ariaLabel: word("loading") });
  player.replaceChildren(
    set(hidden("div.notice.bad", "failure"), { role: "alert" }),
    set(identified("p.card.empty", "loading", word("loading"), bar), { hidden: !player.dataset.worker }),
    hidden("div", "game"),
  );
  find("#game").append(
    element("section.card.screen", element("nav.parts", tabs), task, backdrop, element("div.narration", story, identified("ul", "messages"), transport)),
    identified("details.card", "rule", element("summary", word("rule"), element("code.muted")), element("pre.value")),
    element("p.muted.intro", playground.note[language]),
    element("section.card.history", element("header", element("h2", word("history"))), element("div.sequence")),
  );
  stage.onSpace(() => state && toggle());
  work = openUrl().catch(({ message }) => {
    find("#loading").hidden = true;
    warn("unloaded", `${word("retry")} (${message})`);
  });
}
