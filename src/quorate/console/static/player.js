// Plays the events of a demo (see demos/events.py): from a recording, or in the console while it runs.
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
    stopped: ["The run was stopped", "运行已停止"],
    left: ["A demo ends when its page is left. Run it again, or watch the recorded run.", "离开页面后，演示就会结束。可以重新运行，或观看录制的运行。"],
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
  };
  const POLL_MS = 500;
  const STEP_MS = 1000;
  const READING_MS_PER_CHARACTER = 25;

  const page = document.documentElement;
  const player = document.getElementById("player");
  const lesson = JSON.parse(player.dataset.lesson);
  const runUrl = player.dataset.run;
  const recording = { events: lesson.events, recorded: true };
  const isSingleFile = document.body.matches(".recording");
  const storageKey = `lesson ${lesson.title.en}`;
  const saved = isSingleFile ? null : JSON.parse(sessionStorage.getItem(storageKey));

  let language = [page.lang, ...navigator.languages].map((tag) => tag.slice(0, 2)).find((tag) => tag in lesson.title) ?? "en";
  let run = saved?.run ?? recording;
  let position = saved?.position ?? 0;
  let steps = [];
  let playing = false;
  let speed = 1;
  let timer;
  let builtScene;

  const stage = createStage(player, () => language, WORDS);
  const { find, word, element, set, button, stepsOf } = stage;

  // The page

  function drawProgress() {
    const failure = steps.find(({ kind }) => kind === "failure");
    const unfinished = run.stopped ? "stopped" : run.running && "running";
    const [verdict, tone] = failure ? ["failure", "bad"] : unfinished ? [unfinished, "warn"] : [run.recorded ? "recorded" : "passed", "good"];
    set(find("#verdict"), { className: `badge ${tone}`, textContent: word(verdict), hidden: !steps.length });
    set(find("#failure"), { hidden: !failure }).replaceChildren(element("strong", word("failure")), failure?.text[language] ?? "");
    find("#stopped").hidden = !run.stopped;
    const allowed = "allowed" in player.dataset;
    set(find("#run"), { hidden: !allowed, disabled: run.running, textContent: word(steps.length && !run.recorded ? "again" : "run"), title: word("invitation") });
    find("#replay").hidden = run.recorded || run.running || !(failure || run.stopped);
    set(find(".empty"), { hidden: steps.length > 0 || !run.running, textContent: word(run.installing ? "installing" : "starting") });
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
      stage.build(step.scene, stage.rowsOf(step.scene), seek);
    }
    stage.draw(step, steps[position - 1]);
  }

  // The console and the site have their own heading and switches.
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
    const logo = set(element("img"), { src: document.querySelector("link[rel=icon]").getAttribute("href"), alt: "Quorate", width: 26 });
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
    const link = stage.sourceLink("a.end", word("rule"));
    const narration = element("div.narration", set(element("div"), { id: "sentence", ariaLive: "polite" }), controls());
    player.replaceChildren(
      isSingleFile ? heading() : "",
      element("div.actions", element("span.muted", lesson.problem[language]), link, set(element("span"), { id: "verdict" }), button("replay", word("replay"), () => load(recording)), button("run", "", start)),
      set(element("div.notice.bad"), { id: "failure", role: "alert" }),
      set(element("div.notice.warn", element("strong", word("stopped")), word("left")), { id: "stopped", role: "status" }),
      element("p.card.empty"),
      element("section.card.screen", element("nav.parts"), stage.backdrop(), narration),
      element("section.card.history", element("header", element("h2", word("history"))), element("div.sequence")),
      ...Object.entries(lesson.sources).map(([id, { path, code }]) =>
        set(element("details.card", element("summary", word(id), element("code.muted", path)), element("pre.value", code)), { id })),
      runUrl && !("allowed" in player.dataset) ? element("p.muted.intro", word("readOnly")) : "",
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
    stage.reveal();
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
      if (response.ok) run = await response.json();
      // The console has been idle or has restarted since, and has forgotten the run.
      else if (method === "GET" && response.status < 500) run = { ...run, running: false, stopped: true };
      else throw new Error(`${response.status} ${response.statusText}`);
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
    if (!steps.length || event.altKey || event.ctrlKey || event.metaKey || document.activeElement.closest("details")) return;
    const index = { ArrowLeft: position - 1, ArrowRight: position + 1, Home: 0, End: steps.length }[event.key];
    if (index === undefined) return;
    seek(index);
    event.preventDefault();
  });
  stage.onSpace(toggle);
  // The switch of the language loads the page again.
  addEventListener("pagehide", () => isSingleFile || sessionStorage.setItem(storageKey, JSON.stringify({ run: run.recorded ? null : run, position })));

  steps = stepsOf(run);
  position = Math.max(0, Math.min(position, steps.length - 1));
  build();
  if (run.running) poll("GET");
}
