// The timeline of a group's last hour: its runs, its leaders, and the time without one.

import { label, make, moment, span, time } from "./text.js";

const HOUR = 3600;
const HANDOVER_SECONDS = 3; // the longest gap that counts as a graceful handover
const OPEN_END_X = 1e8; // open bars extend far past the right edge, so they grow as the timeline scrolls
const SVG = "http://www.w3.org/2000/svg";

let windowSeconds = HOUR; // the width of every timeline
let origin = 0; // the Unix time at x = 0, because SVG needs small numbers

/** Create an SVG element. */
export function shape(tag, className, attributes) {
  const element = document.createElementNS(SVG, tag);
  element.setAttribute("class", className);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  return element;
}

/** Return the leaderless gaps between the leaderships and after the last one. */
export function gaps(led) {
  return led
    .map((entry, number) => ({ since: entry.until, until: led[number + 1]?.since ?? null, end: entry.end, after: entry }))
    .filter(({ since, end }) => since !== null && end !== "ended unseen" && end !== "released")
    .filter(({ since, until, end }) => end === "fell silent" || until === null || until - since >= HANDOVER_SECONDS);
}

/** Create an empty timeline. */
export function timeline() {
  return shape("svg", "timeline", { preserveAspectRatio: "none", role: "img" });
}

/** Draw a group. If it has runs, the leaders are a thin band below them. */
export function draw(svg, { led, runs, outages }, now) {
  origin ||= now;
  const [y, height] = runs.length ? [8, 2] : [2, 6];
  const leaders = [...new Set(led.map((entry) => entry.leader))];
  const colour = (entry) => leaders.indexOf(entry.leader) % 4;
  const bars = led.map((entry) => {
    const x = entry.since - origin;
    const width = Math.max(0, (entry.until === null ? OPEN_END_X : entry.until - origin) - x);
    return shape("rect", `led who${colour(entry)}`, { x, width, y, height });
  });
  // Separate only bars of the same colour. With frequent handovers, more separators would hide the bars.
  const sameColour = led.filter((entry, number) => number && colour(entry) === colour(led[number - 1]));
  const edges = sameColour.map((entry) => {
    const x = entry.since - origin;
    return shape("line", "edge", { x1: x, x2: x, y1: y, y2: y + height });
  });
  // A standby can take over between two polls, so a failover is not always among the outages.
  const failovers = gaps(led).filter(({ since, until, end }) => {
    const overlaps = (outage) => outage.since <= until && (outage.until ?? Infinity) >= since;
    return end === "fell silent" && until !== null && !outages.some(overlaps);
  });
  const without = [...outages, ...failovers];
  const worstLast = [...runs].sort((a, b) => (a.outcome !== "done") - (b.outcome !== "done"));
  const marks = worstLast.flatMap((run) => period(`run ${run.outcome}`, run, 1, 6));
  svg.replaceChildren(...bars, ...edges, ...marks, ...without.flatMap((gap) => period("gap", gap, 0, 10)));
  svg.setAttribute("aria-label", describe(led, runs, without));
  move(svg, now);
}

/** Return the shapes of a period. The line has a fixed pixel width, so a few seconds stay visible in an hour. */
function period(className, { since, until }, y, height) {
  const x = since - origin;
  const width = (until === null ? OPEN_END_X : until - origin) - x;
  return [
    shape("rect", className, { x, width, y, height }),
    shape("line", className, { x1: x, x2: x, y1: y, y2: y + height }),
  ];
}

/** Choose the time window of all timelines and return it in minutes. `earliest` is the first event shown. */
export function scale(earliest, now) {
  windowSeconds = now - earliest < HOUR / 6 ? HOUR / 6 : HOUR;
  return windowSeconds / 60;
}

/** Scroll the timeline so that its right edge is `now`. */
export function move(svg, now) {
  svg.setAttribute("viewBox", `${Math.round(now - origin - windowSeconds)} 0 ${windowSeconds} 10`);
}

function describe(led, runs, without) {
  const leaders = new Set(led.map((entry) => entry.leader)).size;
  const outcomes = [...new Set(runs.map((run) => run.outcome))];
  const times = without.map(({ since, until }) => (until === null ? `since ${time(since)}` : span(until - since)));
  const facts = [
    outcomes.length ? `runs ${outcomes.join(", ")}` : "",
    leaders ? `${leaders} leader${leaders === 1 ? "" : "s"}` : "",
    times.length ? `without a leader: ${times.join(", ")}` : "",
  ];
  return `The last hour: ${facts.filter(Boolean).join("; ") || "nothing observed"}`;
}

/** Return the leaderships as a table, latest first. */
export function table(led) {
  const after = new Map(gaps(led).map((gap) => [gap.after, gap]));
  const rows = led.map((entry) => {
    const gap = after.get(entry);
    const gapText = gap?.until ? `no leader for ${span(gap.until - gap.since)}` : gap ? "no leader since" : "";
    const terms = entry.terms > 1 ? `${entry.terms} terms seen` : "";
    const until = entry.until === null ? "" : moment(entry.until);
    const end = label(entry.end) || "active";
    const cells = [entry.leader, moment(entry.since), until, end, gapText, terms, String(entry.fence)];
    return make("tr", entry.end === "fell silent" ? "silent" : "", ...cells.map((cell) => make("td", "", cell)));
  });
  const titles = ["leader", "since", "until", "end", "gap", "terms", "fencing token"];
  const head = make("thead", "", make("tr", "", ...titles.map((title) => make("th", "", title))));
  return make("div", "wide", make("table", "led", head, make("tbody", "", ...rows.reverse())));
}
