// The page keeps what the server sends in `parts`, and shows it. If nothing comes any more, it says how old this is.

import { goTo, mark, passTime, showGroups } from "./groups.js";
import { showQueues } from "./queues.js";
import { fill, make, span, time, write } from "./text.js";

const SILENT = 5; // seconds without a message after which the page says that it is old
const LOST = 1.5; // the same if the browser knows that the connection is lost
const PATIENCE = 20; // seconds that the first message may take, which is large if there are many groups
const REST = 30; // seconds between two messages while nobody sees this tab
const RESTED = 150; // seconds without one after which it is old all the same: browsers let hidden tabs wait
const LISTED = 5; // troubles of the last hour that are shown without a click

let parts = {};
let looked = {};
let now = 0; // the time on the server's clock in the last message
let told = Date.now(); // when the last message came; this clock goes on while the computer sleeps
let source = null;
let tried = 0; // when this tab last connected
let day = "";
let alarms = 0;
let ticks = 0;

const one = (selector) => document.querySelector(selector);

function connect() {
  source?.close();
  tried = Date.now();
  day = new Date().toDateString();
  source = new EventSource("events");
  source.onmessage = (event) => take(JSON.parse(event.data));
}

function take(message) {
  now = message.now;
  looked = message.looked;
  told = Date.now();
  if (message.parts["page since"]) parts = {}; // the first message of a connection has all parts, perhaps of another server
  Object.assign(parts, message.parts);
  const names = Object.keys(message.parts);
  if (names.some((name) => name.startsWith("store "))) {
    const changed = names.filter((name) => name.startsWith("store group "));
    const groups = new Map(changed.map((name) => [name.slice("store group ".length), parts[name]]));
    showGroups(parts["store groups"], groups, now, parts["page acts"]);
  }
  if (names.length) show();
  pass();
  // A browser has six connections to a server. If each tab kept one, the seventh tab would stay empty.
  if (document.hidden) source.close();
}

/** Show everything but the groups. They are many, so `take` shows only those that have changed. */
function show() {
  const all = (which) => {
    const ofQueues = (parts[`jobs ${which}`] ?? []).map((each) => ({ ...each, queue: true }));
    return [...(parts[`store ${which}`] ?? []), ...ofQueues];
  };
  const wrong = all("wrong").sort((a, b) => a.minor - b.minor);
  const past = all("past").sort((a, b) => b.until - a.until);
  const alarming = wrong.filter((each) => !each.minor);
  headline(alarming);
  mark(new Map(alarming.filter((each) => !each.queue).reverse().map(({ about, text }) => [about, text])));
  one("#now").hidden = !wrong.length;
  fill(one("#now ul"), together(wrong), trouble);
  one("#past").hidden = false; // before the first message we know nothing, not even that nothing went wrong
  one("#past .none").hidden = past.length > 0;
  fill(one("#past ul"), past.slice(0, LISTED), trouble);
  one("#past details").hidden = past.length <= LISTED;
  fill(one("#past details ul"), past.slice(LISTED), trouble);
  const services = parts["network services"] ?? [];
  one("#services").hidden = !services.length;
  fill(one("#services ul"), services, service);
  const hints = [...(parts["store hints"] ?? []), ...(parts["network hints"] ?? [])];
  fill(one("#hints"), hints, (text) => make("li", "", text));
  write(one("#times"), `This page has been watching since ${time(parts["page since"])}. Times are those of ${zone()}.`);
  write(one("#acts"), parts["page acts"] ? "" : "This page is read only. To act from here, start it with --token.");
}

const zone = () => Intl.DateTimeFormat().resolvedOptions().timeZone;

function headline(wrong) {
  alarms = wrong.length;
  document.body.classList.toggle("bad", alarms > 0);
  if (parts["store groups"]) write(one("#headline"), summary(parts["store groups"], wrong));
}

/** The headline: the most important thing in one sentence. */
function summary(groups, wrong) {
  const silent = wrong.find((each) => !each.about);
  if (silent) return silent.text.replace(/:.*/s, ".");
  const split = wrong.filter((each) => each.kind === "split");
  if (split.length === 1) return `${split[0].about} may have two leaders.`;
  if (split.length) return `${split.length} groups may have two leaders.`;
  const without = groups.filter((name) => parts[`store group ${name}`].state === "no leader");
  if (without.length === 1) return `${without[0]} has no leader.`;
  if (without.length) return `${without.length} groups have no leader.`;
  if (wrong.length === 1) return "One thing needs your attention.";
  if (wrong.length) return `${wrong.length} things need your attention.`;
  return groups.length ? "Nothing needs your attention." : "There is no group to show.";
}

/** Put those together of which the same is said, as of all groups if the page was started with another store. */
function together(wrong) {
  const found = new Map();
  for (const each of wrong) {
    const key = JSON.stringify({ ...each, about: "" });
    if (!found.has(key)) found.set(key, { ...each, also: [] });
    else found.get(key).also.push(each.about);
  }
  return [...found.values()];
}

function trouble({ about, also = [], text, since, until, minor, queue }) {
  const item = make("li", minor ? "minor" : until === null ? "bad" : "");
  for (const each of about ? [about, ...also] : []) {
    const name = make("button", "link", each);
    name.type = "button";
    name.addEventListener("click", () => (queue ? one("#queues").scrollIntoView() : goTo(each)));
    item.append(name, " ");
  }
  const began = since === null ? `before ${time(parts["page since"])}` : time(since);
  const ended = since === null ? `until ${time(until)}` : `for ${span(until - since)}`;
  item.append(text, " ", make("small", "", until === null ? `since ${began}` : `${began}, ${ended}`));
  return item;
}

function service({ url, address, description, on_loan }) {
  const loan = on_loan ? [make("span", "loan", "on loan"), " "] : [];
  return make("li", "", make("b", "", url), " ", ...loan, description, " ", make("small", "", address));
}

/** The sentence that says why the page is old; empty if it is not. */
function reason(silent, late) {
  if (silent > (document.hidden ? RESTED : source.readyState === EventSource.OPEN ? SILENT : LOST)) {
    if (!now) return "The dashboard does not answer. Connecting again …";
    return `No news since ${time(now)}: what you see is old. Connecting again …`;
  }
  const store = looked.store ?? parts["page since"];
  if (now - store <= SILENT) return "";
  return `The store has been asked since ${time(store)} and has not answered. What you see is old.`;
}

/** Update what changes without a message: the times, and whether the page is old. */
function pass() {
  const silent = (Date.now() - told) / 1000;
  const late = now + silent;
  const old = reason(silent, late);
  write(one("#old"), old);
  one("#old").hidden = !old;
  document.body.classList.toggle("old", old !== "");
  const name = `politics ${parts["store where"] ?? ""}`.trim(); // production and staging look alike
  document.title = old ? `(?) ${name}` : alarms ? `(${alarms}) ${name}` : name;
  if (!now) return;
  write(one("#about"), `${parts["store where"] ?? ""} · ${time(late)}`);
  passTime(late, ticks % 10 === 0);
  showQueues(parts["jobs queues"] ?? [], parts["jobs letters"] ?? [], looked.jobs, late, parts["page acts"]);
}

connect();
document.addEventListener("visibilitychange", () => document.hidden || connect());
setInterval(() => {
  ticks += 1;
  pass();
  // A browser does not connect again after an error of the server, nor if the connection died while the computer slept.
  const patience = document.hidden ? REST : source.readyState === EventSource.CLOSED ? LOST : PATIENCE;
  const lost = Date.now() - told > 1000 * SILENT && Date.now() - tried > 1000 * patience;
  if (lost || day !== new Date().toDateString()) connect();
}, 1000);
