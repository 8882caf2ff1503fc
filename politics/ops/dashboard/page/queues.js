// The job queues and their latest dead letters.

import { action } from "./ask.js";
import { arrange, fill, make, roughly, time, write } from "./text.js";

const STALE_SECONDS = 60; // a slow database is polled only twice a minute
const section = document.getElementById("queues");
const rows = new Map();

class Row {
  constructor() {
    this.name = make("th");
    this.cells = Array.from({ length: 6 }, () => make("td"));
    this.buttons = make("td", "buttons");
    this.element = make("tr", "", this.name, ...this.cells, this.buttons);
  }

  update({ queue, waiting, later, running, done, dead, oldest, paused }, now, canAct) {
    write(this.name, paused ? `${queue} (paused)` : queue);
    const age = oldest === null ? "" : roughly(now - oldest);
    [dead, waiting, running, later, done, age].forEach((entry, at) => write(this.cells[at], String(entry)));
    this.element.className = dead ? "bad" : "";
    const actions = [];
    if (canAct && dead) actions.push(["Retry dead", "retry jobs", queue, `Retry all dead letters in ${queue}?`]);
    if (canAct && paused) actions.push(["Resume", "resume jobs", queue, `Resume the queue ${queue}?`]);
    else if (canAct) actions.push(["Pause", "pause jobs", queue, `Pause the queue ${queue}?`]);
    fill(this.buttons, actions, (spec) => action(...spec));
  }
}

/** Show the queues and dead letters that were read at `polledAt`. */
export function showQueues(queues, letters, polledAt, now, canAct) {
  section.hidden = !queues.length;
  write(section.querySelector("h2"), `Job queues${now - polledAt > STALE_SECONDS ? `, as of ${time(polledAt)}` : ""}`);
  for (const entry of queues) {
    if (!rows.has(entry.queue)) rows.set(entry.queue, new Row());
    rows.get(entry.queue).update(entry, now, canAct);
  }
  arrange(section.querySelector("tbody"), queues.map(({ queue }) => rows.get(queue).element));
  section.querySelector("h3").hidden = !letters.length;
  fill(section.querySelector(".letters"), mergeByError(letters), ({ jobs, queue, ended, error }) => {
    const which = make("b", "", make("bdi", "", queue), ` ${jobs.join(", ")}`);
    return make("li", "", which, " ", make("span", "error", error), " ", make("small", "", time(ended)));
  });
}

/** Merge a queue's dead letters that have the same error, since one cause often fails many jobs. */
function mergeByError(letters) {
  const found = new Map();
  for (const { job, queue, ended, error } of letters) {
    const key = JSON.stringify([queue, error]);
    if (!found.has(key)) found.set(key, { jobs: [], queue, ended, error });
    found.get(key).jobs.push(job);
  }
  return [...found.values()];
}
