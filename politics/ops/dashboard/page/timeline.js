// The drawing of the last hour of a group: its leaders, and the times without one.

import { make, moment, span, time } from "./text.js";

const HOUR = 3600;
const BRIEF = 3; // seconds without a leader that an orderly handover may take
const FAR = 1e8; // bars that have not ended reach far beyond the right edge, so they grow as the drawing moves
const SVG = "http://www.w3.org/2000/svg";

let reach = HOUR; // how many seconds each drawing shows
let origin = 0; // x = 0, in seconds since 1970, since SVG needs small numbers

function shape(tag, className, attributes) {
  const element = document.createElementNS(SVG, tag);
  element.setAttribute("class", className);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  return element;
}

/** Return the times without a leader between these leaderships, and after the last one. */
export function gaps(led) {
  return led
    .map((each, number) => ({ since: each.until, until: led[number + 1]?.since ?? null, end: each.end }))
    .filter(({ since, end }) => since !== null && end !== "ended unseen" && end !== "released")
    .filter(({ since, until, end }) => end === "fell silent" || until === null || until - since >= BRIEF);
}

/** Return an empty drawing. */
export function timeline() {
  return shape("svg", "timeline", { preserveAspectRatio: "none", role: "img" });
}

/** Draw these leaderships. */
export function draw(svg, led, now) {
  origin ||= now;
  const leaders = [...new Set(led.map((each) => each.leader))];
  const colour = (each) => leaders.indexOf(each.leader) % 4;
  const bars = led.map((each) => {
    const x = each.since - origin;
    const width = Math.max(0, (each.until === null ? FAR : each.until - origin) - x);
    return shape("rect", `led who${colour(each)}`, { x, width, y: 2, height: 6 });
  });
  // Between bars of one colour only: a group may hand over each minute, and the lines would hide its bars.
  const alike = led.filter((each, number) => number && colour(each) === colour(led[number - 1]));
  const edges = alike.map((each) => {
    const x = each.since - origin;
    return shape("line", "edge", { x1: x, x2: x, y1: 2, y2: 8 });
  });
  const without = gaps(led).flatMap(({ since, until }) => {
    const x = since - origin;
    const width = (until === null ? FAR : until - origin) - x;
    // The line has a fixed width on the screen, so that you can see a gap of some seconds in an hour.
    return [
      shape("rect", "gap", { x, width, y: 0, height: 10 }),
      shape("line", "gap", { x1: x, x2: x, y1: 0, y2: 10 }),
    ];
  });
  svg.replaceChildren(...bars, ...edges, ...without);
  svg.setAttribute("aria-label", describe(led));
  move(svg, now);
}

/** Choose how many minutes all drawings show, and return them. `earliest` is the first election in any of them. */
export function scale(earliest, now) {
  reach = now - earliest < HOUR / 6 ? HOUR / 6 : HOUR;
  return reach / 60;
}

/** Move the drawing, so that its right edge is now. */
export function move(svg, now) {
  svg.setAttribute("viewBox", `${Math.round(now - origin - reach)} 0 ${reach} 10`);
}

function describe(led) {
  if (!led.length) return "The last hour: nobody was seen leading";
  const without = gaps(led);
  const leaders = new Set(led.map((each) => each.leader)).size;
  const times = without.map(({ since, until }) => (until === null ? `since ${time(since)}` : span(until - since)));
  const none = times.length ? `; without a leader: ${times.join(", ")}` : ", without a gap";
  return `The last hour: ${leaders === 1 ? "one leader" : `${leaders} leaders`}${none}`;
}

/** Return the same as a table, the latest leadership first. */
export function table(led) {
  const after = new Map(gaps(led).map((gap) => [gap.since, gap]));
  const rows = led.map((each) => {
    const gap = after.get(each.until);
    const alone = gap?.until ? `then nobody for ${span(gap.until - gap.since)}` : gap ? "then nobody" : "";
    const terms = each.terms > 1 ? `${each.terms} terms` : "";
    const until = each.until === null ? "" : moment(each.until);
    const cells = [each.leader, moment(each.since), until, each.end || "leads", alone, terms, String(each.fence)];
    return make("tr", each.end === "fell silent" ? "silent" : "", ...cells.map((cell) => make("td", "", cell)));
  });
  const titles = ["leader", "since", "until", "end", "gap", "terms", "fence"].map((title) => make("th", "", title));
  const head = make("thead", "", make("tr", "", ...titles));
  return make("div", "wide", make("table", "led", head, make("tbody", "", ...rows.reverse())));
}
