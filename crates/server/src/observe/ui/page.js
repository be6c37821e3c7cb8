"use strict";
// Whatever comes from the server is put into the page as text, never as markup.

/** How often the server is asked, and how long it may take to answer. */
const ASK_EVERY_MS = 1000;
const ANSWER_MS_MAX = 5000;
/** So many rates are drawn: two minutes of them. */
const SAMPLES_MAX = 120;
/** Each member has a colour, in the order of names; of more than these some have the same. People who see few colours tell
 * these apart (Okabe and Ito). */
const COLOURS = ["#0072b2", "#e69f00", "#009e73", "#cc79a7", "#56b4e9", "#d55e00", "#8a7f00", "#7a5195"];
const NOBODY = "#9a9a9a";
const UNKNOWN = "–";
const SVG = "http://www.w3.org/2000/svg";

const at = (id) => document.getElementById(id);

// Numbers for people.

const whole = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const count = (number) => (number === null ? UNKNOWN : whole.format(number));
const rate = (perSecond) =>
  perSecond === null ? UNKNOWN : perSecond < 99.95 ? perSecond.toFixed(1) : whole.format(perSecond);

function bytes(number) {
  if (number === null) return UNKNOWN;
  if (number < 1024) return `${number.toFixed(0)} B`;
  let unit = "B";
  for (const next of ["KiB", "MiB", "GiB", "TiB", "PiB"]) {
    if (number < 1024) break;
    [number, unit] = [number / 1024, next];
  }
  return `${number.toFixed(1)} ${unit}`;
}

function seconds(number) {
  if (number === null) return UNKNOWN;
  const [value, unit] = number < 0.001 ? [number * 1e6, "µs"] : number < 1 ? [number * 1e3, "ms"] : [number, "s"];
  return `${value.toFixed(value < 9.995 ? 2 : value < 99.95 ? 1 : 0)} ${unit}`;
}

// What two states say.

/** The time between two states of one process; null where there is no first one. */
function between(before, after) {
  if (before === null || before.incarnation !== after.incarnation) return null;
  const passed = (after.at_millis - before.at_millis) / 1000;
  return passed > 0 ? passed : null;
}

const perSecond = (passed, before, after) => (passed === null ? null : Math.max(0, after - before) / passed);

/** The value that this part of all is at most, as if they were spread evenly in their bucket; null when there are none. */
function quantile(part, before, after) {
  const counts = after.counts.map((counted, place) => Math.max(0, counted - (before?.counts[place] ?? 0)));
  const all = counts.reduce((sum, counted) => sum + counted, 0);
  if (all === 0) return null;
  const wanted = part * all;
  let [below, least] = [0, 0];
  for (const [place, bound] of after.bounds.entries()) {
    const counted = counts[place];
    if (counted > 0 && below + counted >= wanted) return least + (bound - least) * ((wanted - below) / counted);
    [below, least] = [below + counted, bound];
  }
  return least;
}

function latency(passed, before, after) {
  if (passed === null) return { p50: null, p99: null, rate: null };
  const sum = (histogram) => histogram?.counts.reduce((all, counted) => all + counted, 0) ?? 0;
  return {
    p50: quantile(0.5, before, after),
    p99: quantile(0.99, before, after),
    rate: perSecond(passed, sum(before), sum(after)),
  };
}

function callsOf(passed, before, after) {
  const calls = after.calls.map((call) => {
    const earlier = before?.calls.find((other) => other.method === call.method);
    const { p50, p99 } = latency(passed, earlier?.seconds, call.seconds);
    const [service, method] = call.method.replace(/^\//, "").split("/");
    return {
      name: `${service.split(".").pop()}/${method}`,
      rate: perSecond(passed, earlier?.started ?? 0, call.started),
      failed: perSecond(passed, earlier?.failed ?? 0, call.failed),
      p50: call.endless ? null : p50,
      p99: call.endless ? null : p99,
    };
  });
  return calls.sort((a, b) => (b.rate ?? 0) - (a.rate ?? 0));
}

function partitionsOf(passed, before, after) {
  const earlier = new Map((before?.partitions ?? []).map((of) => [of.id, of]));
  return after.partitions.map((of) => ({
    ...of,
    writes: perSecond(passed, earlier.get(of.id)?.events ?? 0, of.events),
    written: perSecond(passed, earlier.get(of.id)?.bytes ?? 0, of.bytes),
  }));
}

function prefixesOf({ reads, writes }) {
  const found = new Map();
  for (const { prefix, per_second } of writes) found.set(prefix, { prefix, writes: per_second, reads: null });
  for (const { prefix, per_second } of reads) {
    const known = found.get(prefix);
    if (known) known.reads = per_second;
    else found.set(prefix, { prefix, writes: null, reads: per_second });
  }
  const all = (of) => (of.writes ?? 0) + (of.reads ?? 0);
  return [...found.values()].sort((a, b) => all(b) - all(a));
}

// Putting it into the page.

function put(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

function element(name, text, kind) {
  const made = document.createElement(name);
  if (text !== undefined) made.textContent = text;
  if (kind) made.className = kind;
  return made;
}

function drawn(name, attributes) {
  const made = document.createElementNS(SVG, name);
  for (const [attribute, value] of Object.entries(attributes)) made.setAttribute(attribute, value);
  return made;
}

/** Fills a table: rows of cells, each a text or `[text, class, share]`. Rows that are there are used again, so that what
 * somebody has selected stays so. */
function fill(id, rows, empty) {
  const body = at(id);
  const columns = body.parentElement.tHead.rows[0].cells;
  const wanted = rows.length ? rows : [[[empty, "quiet"]]];
  while (body.rows.length > wanted.length) body.deleteRow(-1);
  wanted.forEach((cells, place) => {
    let row = body.rows[place] ?? body.insertRow();
    if (row.cells.length !== cells.length) {
      row.replaceChildren(...cells.map(() => element("td")));
    }
    cells.forEach((cell, column) => {
      const [text, kind, share] = Array.isArray(cell) ? cell : [cell, ""];
      const shown = row.cells[column];
      put(shown, text);
      shown.colSpan = rows.length ? 1 : columns.length;
      shown.className = rows.length ? `${columns[column].className} ${kind}` : kind;
      shown.style.setProperty("--share", `${(share ?? 0) * 100}%`);
    });
  });
}

const samples = new Map();

/** The tiles at the top, each with what it was in the last minutes. */
function tiles(shown) {
  const place = at("tiles");
  shown.forEach(([name, text, value], index) => {
    let tile = place.children[index];
    if (!tile) {
      tile = element("div", undefined, "tile");
      const line = drawn("svg", { viewBox: `0 0 ${SAMPLES_MAX - 1} 1`, preserveAspectRatio: "none", "aria-hidden": "true" });
      line.append(drawn("path", { d: "" }));
      tile.append(element("span", name, "quiet"), element("b"), line);
      place.append(tile);
    }
    put(tile.children[1], text);
    if (value === undefined) return;
    const before = samples.get(name) ?? [];
    if (value !== null) before.push(value);
    if (before.length > SAMPLES_MAX) before.shift();
    samples.set(name, before);
    const most = Math.max(...before, Number.MIN_VALUE);
    const first = SAMPLES_MAX - before.length;
    const points = before.map((sample, step) => `${first + step} ${(1 - sample / most).toFixed(3)}`);
    tile.querySelector("path").setAttribute("d", points.length > 1 ? `M${points.join("L")}` : "");
  });
}

// The partitions over the key space.

let partitions = [];
let picked = null;
let colours = new Map();

const colour = (owner) => (owner === null ? NOBODY : (colours.get(owner) ?? NOBODY));

function keysOf({ start, end }) {
  if (start === "" && end === null) return "all keys";
  if (start === "") return `before ${end}`;
  return end === null ? `from ${start}` : `${start} to ${end}`;
}

function map() {
  const svg = at("map");
  const most = Math.max(...partitions.map((of) => of.writes ?? 0), 1);
  svg.setAttribute("viewBox", `0 0 ${partitions.length} 100`);
  const parts = [drawn("rect", { x: 0, y: 0, width: partitions.length, height: 84, class: "ground" })];
  partitions.forEach((of, place) => {
    const height = (80 * (of.writes ?? 0)) / most;
    const fill = colour(of.owner);
    parts.push(drawn("rect", { x: place, y: 84 - height, width: 1, height, fill }));
    parts.push(drawn("rect", { x: place, y: 86, width: 1, height: 14, fill, class: "owner" }));
    if (place > 0 && partitions.length <= 200) {
      parts.push(drawn("line", { x1: place, x2: place, y1: 0, y2: 100, class: "edge" }));
    }
  });
  if (picked !== null && picked < partitions.length) {
    parts.push(drawn("rect", { x: picked, y: 0, width: 1, height: 100, class: "picked" }));
  }
  svg.replaceChildren(...parts);
  put(at("scale"), `${partitions.length === 1 ? "1 partition" : `${count(partitions.length)} partitions`}, up to ${rate(most)} writes/s`);
  const of = partitions[picked ?? -1];
  const text = of
    ? `Partition ${of.id}: ${keysOf(of)}. Owner ${of.owner ?? "nobody"}, ${rate(of.writes)} writes/s, ${bytes(of.written)}/s.`
    : "";
  put(at("picked"), text);
}

function pick(place) {
  picked = Math.min(Math.max(place, 0), partitions.length - 1);
  map();
}

at("map").addEventListener("pointermove", pointed);
at("map").addEventListener("pointerdown", pointed);
function pointed(event) {
  const { left, width } = at("map").getBoundingClientRect();
  pick(Math.floor(((event.clientX - left) / width) * partitions.length));
}

at("map").addEventListener("keydown", (event) => {
  const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
  if (step === undefined) return;
  event.preventDefault();
  pick(picked === null ? 0 : picked + step);
});

function owners(state) {
  const owned = new Map();
  for (const { owner } of partitions) owned.set(owner, (owned.get(owner) ?? 0) + 1);
  const names = new Set([...owned.keys(), ...(state.members ?? []).map((member) => member.name)]);
  names.delete(null);
  colours = new Map([...names].sort().map((name, place) => [name, COLOURS[place % COLOURS.length]]));
  const entry = (name, text) => {
    const shown = element("span");
    const mark = element("i");
    mark.style.background = colour(name);
    shown.append(mark, text);
    return shown;
  };
  const entries = [...colours.keys()].map((name) => entry(name, `${name} owns ${count(owned.get(name) ?? 0)}`));
  if (owned.has(null)) entries.push(entry(null, `nobody is known to own ${count(owned.get(null))}`));
  at("owners").replaceChildren(...entries);
}

// The whole.

function show(before, state) {
  const passed = between(before, state);
  const earlier = passed === null ? null : before;
  document.title = `${state.name} – Orlop`;
  put(at("name"), state.name);
  const standing = state.leads ? "leads" : state.leader !== null ? `follows ${state.leader}` : "knows nobody who leads";
  put(at("standing"), `${standing}, term ${count(state.term)}, Orlop ${state.version}`);
  at("standing").className = state.leads || state.leader !== null ? "" : "alarm";

  partitions = partitionsOf(passed, earlier, state);
  const calls = callsOf(passed, earlier, state);
  const put99 = calls.find((call) => call.name === "KV/Put" || call.name === "KV/Txn")?.p99 ?? null;
  const commits = latency(passed, earlier?.engine.commit_seconds, state.engine.commit_seconds);
  const fsyncs = latency(passed, earlier?.engine.fsync_seconds, state.engine.fsync_seconds);
  const late = latency(passed, earlier?.watch.delivery_seconds, state.watch.delivery_seconds);
  const revisions = perSecond(passed, earlier?.revision ?? 0, state.revision);
  const all = passed === null ? null : calls.reduce((sum, call) => sum + call.rate, 0);
  const events = perSecond(passed, earlier?.watch.events ?? 0, state.watch.events);
  tiles([
    ["Revisions/s", rate(revisions), revisions],
    ["Calls/s", rate(all), all],
    ["Write p99", seconds(put99), put99],
    ["Commit p99", seconds(commits.p99), commits.p99],
    ["Watch events/s", rate(events), events],
    ["Keys", count(state.keys)],
    ["Revision", count(state.revision)],
    ["Watchers", count(state.watch.watchers)],
  ]);

  owners(state);
  map();
  fill("partitions", partitions.map((of) => [
    count(of.id), [keysOf(of), "code"], [of.owner ?? "nobody", of.owner === null ? "alarm" : ""], rate(of.writes),
    bytes(of.written), count(of.revision),
  ]), "none");

  const prefixes = prefixesOf(state.hot);
  const hottest = Math.max(...prefixes.map((of) => (of.writes ?? 0) + (of.reads ?? 0)), Number.MIN_VALUE);
  const sampled = state.hot.one_in > 1 ? `, one request in ${count(state.hot.one_in)} counted for all` : "";
  put(at("window"), `the last ${count(state.hot.seconds)} s${sampled}`);
  fill("prefixes", prefixes.map((of) => [
    [of.prefix || "(keys without a /)", "code share", ((of.writes ?? 0) + (of.reads ?? 0)) / hottest],
    rate(of.writes), rate(of.reads),
  ]), "nothing was read or written");

  fill("calls", calls.map((call) => [
    call.name, rate(call.rate), [rate(call.failed), call.failed > 0 ? "alarm" : ""], seconds(call.p50), seconds(call.p99),
  ]), "nobody has called");

  fill("watchers", state.slowest_watchers.map((slow) => [
    slow.client, [slow.prefix, "code"], count(slow.revisions), count(slow.events), bytes(slow.bytes),
    slow.reads_history ? "history" : "memory",
  ]), "all watchers keep up");

  fill("members", (state.members ?? []).map((member) => [
    member.name, member.name === state.leader ? "leads" : "", member.version, member.client_urls.join(" "),
    [member.id, "code"],
  ]), "only the leader knows them: look there");

  const { engine, watch } = state;
  const estimate = engine.total_bytes ? `about ${bytes(engine.total_bytes)}` : "not known";
  const facts = [
    ["Size", engine.size_is_estimate ? estimate : `${bytes(engine.total_bytes)}, ${bytes(engine.live_bytes)} of it live`],
    ["Quota", engine.quota_bytes ? bytes(engine.quota_bytes) : "none"],
    ["Commits", `${rate(commits.rate)}/s, p50 ${seconds(commits.p50)}, p99 ${seconds(commits.p99)}`],
    ["Syncs of the log", `${rate(fsyncs.rate)}/s, p50 ${seconds(fsyncs.p50)}, p99 ${seconds(fsyncs.p99)}`],
    ["Waiting to be written", `${count(engine.queue_transactions)} transactions, ${bytes(engine.queue_bytes)}`],
    ["Compacted", state.compacted === null ? "never" : `at revision ${count(state.compacted)}`],
    ["Behind the leader", `${count(state.lag_revisions)} revisions`],
    ["Watch streams", `${count(watch.streams)}, ${count(watch.reading_history)} watchers read history`],
    ["Events are late by", `p50 ${seconds(late.p50)}, p99 ${seconds(late.p99)}`],
    ["Member, cluster", `${state.member_id}, ${state.cluster_id}`],
  ];
  const store = at("store");
  facts.forEach(([name, text], place) => {
    if (!store.children[2 * place]) store.append(element("dt", name), element("dd"));
    put(store.children[2 * place + 1], text);
  });
}

let last = null;
let heard = performance.now();

function contact(trouble) {
  const lost = at("lost");
  const silent = Math.round((performance.now() - heard) / 1000);
  lost.hidden = trouble === null;
  const old = last === null ? "" : " What is shown is old.";
  put(lost, trouble === null ? "" : `Lost contact with the server ${count(silent)} s ago: ${trouble}. Trying again.${old}`);
  at("shown").className = trouble === null ? "" : "old";
  put(at("live"), trouble === null ? "live" : "lost contact");
  at("live").className = trouble === null ? "quiet yes" : "alarm no";
  if (trouble !== null) document.title = `Lost contact – ${last?.name ?? "Orlop"}`;
}

async function ask() {
  const answer = await fetch("/debug/state", { cache: "no-store", signal: AbortSignal.timeout(ANSWER_MS_MAX) });
  if (!answer.ok) throw new Error(`it answers ${answer.status}`);
  return answer.json();
}

async function look() {
  try {
    const state = await ask();
    heard = performance.now();
    show(last, state);
    last = state;
    contact(null);
  } catch (error) {
    contact(error.name === "TimeoutError" ? "no answer" : error.message);
  }
  setTimeout(look, ASK_EVERY_MS);
}

look();
