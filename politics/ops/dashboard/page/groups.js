// The groups, with one line for each. An open line also shows the members, the past leaders and the actions.

import { action } from "./ask.js";
import { arrange, fill, make, roughly, time, write } from "./text.js";
import { draw, move, scale, table, timeline } from "./timeline.js";

const list = document.querySelector("#groups .list");
const filter = document.getElementById("filter");
const rows = new Map();

class Row {
  constructor(name) {
    this.name = name;
    this.state = make("small", "state");
    this.trouble = make("small", "trouble");
    this.leader = make("span", "who");
    this.since = make("small");
    this.work = make("span");
    this.next = make("small");
    this.timeline = timeline();
    this.lines = make("ul", "lines");
    this.terms = make("div");
    this.buttons = make("p", "buttons");
    this.more = make("div", "more", this.lines, this.buttons, this.terms);
    this.summary = make(
      "summary",
      "",
      make("span", "name", make("b", "", name), this.state, this.trouble),
      make("span", "leader", this.leader, this.since),
      make("span", "work", this.work, this.next),
      this.timeline,
    );
    this.element = make("details", "group", this.summary, this.more);
    this.element.addEventListener("toggle", () => this.open());
  }

  /** Show this state of the group. */
  take(group, now, acts) {
    this.group = group;
    this.acts = acts;
    this.element.classList.toggle("old", group.seen !== null);
    write(this.state, group.paused ? `${group.state}, paused` : group.state);
    write(this.leader, group.leader ?? (group.shards === null ? "nobody" : `${group.owners} owners`));
    write(this.work, doing(group));
    draw(this.timeline, group.led, now);
    this.tick(now);
    this.open();
  }

  /** Update what depends on the time. */
  tick(now) {
    const { since, seen, next } = this.group;
    write(this.since, seen !== null ? `as of ${time(seen)}` : since === null ? "" : `since ${time(since)}`);
    if (next === null) return write(this.next, "");
    const seconds = (typeof next === "string" ? Date.parse(next) / 1000 : next) - now;
    write(this.next, seconds > 0 ? `next ${time(next)}, in ${roughly(seconds)}` : `next was due ${time(next)}`);
  }

  /** Write what is below the line, if the line is open. */
  open() {
    if (!this.element.open) return;
    const { group, name } = this;
    fill(this.lines, group.lines, (line) => make("li", "", line));
    fill(this.terms, group.led.length ? [group.led] : [], table);
    const orders = [];
    if (this.acts) {
      if (group.leader) orders.push(["Hand over", "resign", name, `Ask ${group.leader} to hand over ${name}?`]);
      if (group.scheduled) orders.push(["Run now", "run", name, `Run the work of ${name} now, once?`]);
      if (group.paused) orders.push(["Resume", "resume", name, `Let ${name} go on?`]);
      else if (group.work !== null) orders.push(["Pause", "pause", name, `Let ${name} skip what comes due?`]);
    }
    fill(this.buttons, orders, (order) => action(...order));
  }

  matches(text) {
    return `${this.name} ${this.state.textContent} ${this.leader.textContent}`.toLowerCase().includes(text);
  }
}

function doing({ slot, tick, work, scheduled, shards, ran }) {
  if (scheduled) return tick === null ? "no tick yet" : `tick ${time(tick)} ${work}`;
  if (shards !== null) return `${shards} shards`;
  if (ran !== null) return `last ran ${time(ran)}`;
  return slot === null ? "" : `slot ${slot} ${work}`;
}

/** Show the groups with these names. `changed` has the new state of those that have changed. */
export function showGroups(names, changed, now, acts) {
  for (const name of rows.keys()) if (!names.includes(name)) rows.delete(name);
  for (const name of names) {
    if (!rows.has(name)) rows.set(name, new Row(name));
    if (changed.has(name)) rows.get(name).take(changed.get(name), now, acts);
  }
  arrange(list, names.map((name) => rows.get(name).element));
  document.getElementById("groups").hidden = !names.length;
  filter.hidden = names.length < 8;
  choose();
}

/** Let each group with a trouble look like it. `troubles` has the most important one of each. */
export function mark(troubles) {
  for (const [name, row] of rows) {
    const text = troubles.get(name) ?? "";
    row.element.classList.toggle("bad", text !== "" || row.group.state === "no leader");
    write(row.trouble, row.group.state === "no leader" ? "" : text); // the list of troubles says why there is none
  }
}

/** Update what depends on the time. Drawings move by less than a pixel in a second, so do it for them now and then. */
export function passTime(now, drawings) {
  if (drawings) {
    const minutes = scale(Math.min(...[...rows.values()].map((row) => row.group.led[0]?.since ?? now)), now);
    const [begin, middle] = document.querySelectorAll(".axis span");
    write(begin, `${minutes} min ago`);
    write(middle, `${minutes / 2} min`);
  }
  for (const row of rows.values()) {
    row.tick(now);
    if (drawings) move(row.timeline, now);
  }
}

/** Open the line of a group, and move the focus there. */
export function goTo(name) {
  const row = rows.get(name);
  if (!row) return;
  filter.value = "";
  choose();
  row.element.open = true;
  row.summary.focus();
}

function choose() {
  const text = filter.hidden ? "" : filter.value.trim().toLowerCase();
  let shown = 0;
  for (const row of rows.values()) {
    row.element.hidden = !row.matches(text);
    shown += !row.element.hidden;
  }
  document.querySelector("#groups .none").hidden = shown > 0;
}

filter.addEventListener("input", choose);
document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
  const typing = event.target.matches("input");
  if (event.key === "/" && !typing && !filter.hidden) {
    filter.focus();
  } else if (event.key === "Escape" && typing) {
    filter.value = "";
    choose();
  } else if (event.key === "ArrowDown" || event.key === "ArrowUp") {
    const lines = [...list.querySelectorAll(".group:not([hidden]) > summary")];
    const at = lines.indexOf(document.activeElement);
    if (at < 0 && event.target !== filter) return;
    lines[event.key === "ArrowDown" ? at + 1 : at - 1]?.focus();
  } else return;
  event.preventDefault();
});
