// Times, lengths of time and elements. Texts are never taken for markup, since strangers choose some of the names.

const clock = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });
const day = new Intl.DateTimeFormat("en-GB", { weekday: "short", day: "numeric", month: "short" });

/** Return a new element with a class, and texts or elements in it. */
export function make(tag, className = "", ...children) {
  const element = document.createElement(tag);
  if (className) element.className = className;
  element.append(...children.filter((child) => child !== ""));
  return element;
}

/** Set the text of an element if it has changed. Otherwise browsers would draw it, or read it aloud, for no reason. */
export function write(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

const built = new WeakMap();

/** Show one element for each item, made by `build`. Elements of unchanged items stay, and keep the focus. */
export function fill(parent, items, build) {
  const before = built.get(parent) ?? new Map();
  const today = new Date().toDateString(); // from tomorrow on, times of today are written with their date
  const after = new Map(items.map((item) => [today + JSON.stringify(item), item]));
  for (const [key, item] of after) after.set(key, before.get(key) ?? build(item));
  built.set(parent, after);
  arrange(parent, [...after.values()]);
}

/** Make these elements the children of `parent`, in this order. Elements in the right place are not touched. */
export function arrange(parent, elements) {
  const focused = document.activeElement;
  const kept = new Set(elements);
  for (const each of [...parent.children]) if (!kept.has(each)) each.remove();
  elements.forEach((each, at) => {
    if (parent.children[at] !== each) parent.insertBefore(each, parent.children[at] ?? null);
  });
  if (parent.contains(focused)) focused.focus({ preventScroll: true });
}

/** Return a time of day as text, with the date if that is not today. Takes seconds since 1970, or an ISO date. */
export function time(seconds) {
  const date = new Date(typeof seconds === "string" ? seconds : seconds * 1000);
  if (Number.isNaN(date.getTime())) return String(seconds);
  const today = date.toDateString() === new Date().toDateString();
  return today ? clock.format(date) : `${day.format(date)} ${clock.format(date)}`;
}

/** Return the same as an element, which also has the milliseconds for programs. */
export function moment(seconds) {
  const element = make("time", "", time(seconds));
  element.dateTime = new Date(seconds * 1000).toISOString();
  return element;
}

/** Return a length of time as text, in its two largest units. */
export function span(seconds) {
  if (seconds < 9.95) return `${Math.max(0, seconds).toFixed(1)} s`;
  const whole = Math.round(seconds);
  if (whole < 60) return `${whole} s`;
  if (whole < 3600) return `${Math.floor(whole / 60)} min${whole % 60 ? ` ${whole % 60} s` : ""}`;
  const minutes = Math.floor(whole / 60);
  if (minutes < 1440) return `${Math.floor(minutes / 60)} h${minutes % 60 ? ` ${minutes % 60} min` : ""}`;
  return `${Math.floor(minutes / 1440)} d ${Math.floor((minutes % 1440) / 60)} h`;
}

/** Return a length of time that grows or shrinks, as text. It has a single unit, so that it does not flicker. */
export function roughly(seconds) {
  const size = [86400, 3600, 60].find((each) => seconds >= each) ?? 1;
  return `${Math.floor(Math.max(0, seconds) / size)} ${{ 86400: "d", 3600: "h", 60: "min", 1: "s" }[size]}`;
}
