// The timeline of a group's last hour: its leaders and the gaps between them.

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
    .map((entry, number) => ({ since: entry.until, until: led[number + 1]?.since ?? null, end: entry.end }))
    .filter(({ since, end }) => since !== null && end !== "ended unseen" && end !== "released")
    .filter(({ since, until, end }) => end === "fell silent" || until === null || until - since >= HANDOVER_SECONDS);
}

/** Create an empty timeline. */
export function timeline() {
  return shape("svg", "timeline", { preserveAspectRatio: "none", role: "img" });
}

/** Draw these leaderships. */
export function draw(svg, led, now) {
  origin ||= now;
  const leaders = [...new Set(led.map((entry) => entry.leader))];
  const colour = (entry) => leaders.indexOf(entry.leader) % 4;
  const bars = led.map((entry) => {
    const x = entry.since - origin;
    const width = Math.max(0, (entry.until === null ? OPEN_END_X : entry.until - origin) - x);
    return shape("rect", `led who${colour(entry)}`, { x, width, y: 2, height: 6 });
  });
  // Separate only bars of the same colour. With frequent handovers, more separators would hide the bars.
  const sameColour = led.filter((entry, number) => number && colour(entry) === colour(led[number - 1]));
  const edges = sameColour.map((entry) => {
    const x = entry.since - origin;
    return shape("line", "edge", { x1: x, x2: x, y1: 2, y2: 8 });
  });
  const without = gaps(led).flatMap(({ since, until }) => {
    const x = since - origin;
    const width = (until === null ? OPEN_END_X : until - origin) - x;
    // The line has a fixed pixel width, so a gap of a few seconds stays visible at the scale of an hour.
    return [
      shape("rect", "gap", { x, width, y: 0, height: 10 }),
      shape("line", "gap", { x1: x, x2: x, y1: 0, y2: 10 }),
    ];
  });
  svg.replaceChildren(...bars, ...edges, ...without);
  svg.setAttribute("aria-label", describe(led));
  move(svg, now);
}

/** Choose the time window of all timelines and return it in minutes. `earliest` is the first election shown. */
export function scale(earliest, now) {
  windowSeconds = now - earliest < HOUR / 6 ? HOUR / 6 : HOUR;
  return windowSeconds / 60;
}

/** Scroll the timeline so that its right edge is `now`. */
export function move(svg, now) {
  svg.setAttribute("viewBox", `${Math.round(now - origin - windowSeconds)} 0 ${windowSeconds} 10`);
}

function describe(led) {
  if (!led.length) return "The last hour: no leader observed";
  const without = gaps(led);
  const leaders = new Set(led.map((entry) => entry.leader)).size;
  const times = without.map(({ since, until }) => (until === null ? `since ${time(since)}` : span(until - since)));
  const none = times.length ? `; without a leader: ${times.join(", ")}` : ", without a gap";
  return `The last hour: ${leaders === 1 ? "one leader" : `${leaders} leaders`}${none}`;
}

/** Return the leaderships as a table, latest first. */
export function table(led) {
  const after = new Map(gaps(led).map((gap) => [gap.since, gap]));
  const rows = led.map((entry) => {
    const gap = after.get(entry.until);
    const gapText = gap?.until ? `no leader for ${span(gap.until - gap.since)}` : gap ? "no leader since" : "";
    const terms = entry.terms > 1 ? `${entry.terms} terms` : "";
    const until = entry.until === null ? "" : moment(entry.until);
    const end = label(entry.end) || "active";
    const cells = [entry.leader, moment(entry.since), until, end, gapText, terms, String(entry.fence)];
    return make("tr", entry.end === "fell silent" ? "silent" : "", ...cells.map((cell) => make("td", "", cell)));
  });
  const titles = ["leader", "since", "until", "end", "gap", "terms", "fencing token"];
  const head = make("thead", "", make("tr", "", ...titles.map((title) => make("th", "", title))));
  return make("div", "wide", make("table", "led", head, make("tbody", "", ...rows.reverse())));
}
