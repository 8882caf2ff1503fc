// The queues of jobs, and the latest jobs that have failed for good.

import { action } from "./ask.js";
import { arrange, fill, make, roughly, time, write } from "./text.js";

const SILENT = 60; // seconds without an answer from the database; a slow one is asked only twice a minute
const section = document.getElementById("queues");
const rows = new Map();

class Row {
  constructor() {
    this.name = make("th");
    this.cells = Array.from({ length: 6 }, () => make("td"));
    this.buttons = make("td", "buttons");
    this.element = make("tr", "", this.name, ...this.cells, this.buttons);
  }

  take({ queue, waiting, later, running, done, dead, oldest, paused }, now, acts) {
    write(this.name, paused ? `${queue} (paused)` : queue);
    const age = oldest === null ? "" : roughly(now - oldest);
    [dead, waiting, running, later, done, age].forEach((each, at) => write(this.cells[at], String(each)));
    this.element.className = dead ? "bad" : "";
    const orders = [];
    if (acts && dead) orders.push(["Retry dead", "retry jobs", queue, `Try all dead letters of ${queue} again?`]);
    if (acts && paused) orders.push(["Resume", "resume jobs", queue, `Let the jobs of ${queue} be done again?`]);
    else if (acts) orders.push(["Pause", "pause jobs", queue, `Let nobody begin jobs of ${queue}?`]);
    fill(this.buttons, orders, (order) => action(...order));
  }
}

/** Show these queues and dead letters, as the database had them at the time `looked`. */
export function showQueues(queues, letters, looked, now, acts) {
  section.hidden = !queues.length;
  write(section.querySelector("h2"), `Queues of jobs${now - looked > SILENT ? `, as of ${time(looked)}` : ""}`);
  for (const each of queues) {
    if (!rows.has(each.queue)) rows.set(each.queue, new Row());
    rows.get(each.queue).take(each, now, acts);
  }
  arrange(section.querySelector("tbody"), queues.map(({ queue }) => rows.get(queue).element));
  section.querySelector("h3").hidden = !letters.length;
  fill(section.querySelector(".letters"), alike(letters), ({ jobs, queue, ended, error }) => {
    const which = make("b", "", make("bdi", "", queue), ` ${jobs.join(", ")}`);
    return make("li", "", which, " ", make("span", "error", error), " ", make("small", "", time(ended)));
  });
}

/** Put the letters of a queue together that have the same error, since one cause often ends many. */
function alike(letters) {
  const found = new Map();
  for (const { job, queue, ended, error } of letters) {
    const key = JSON.stringify([queue, error]);
    if (!found.has(key)) found.set(key, { jobs: [], queue, ended, error });
    found.get(key).jobs.push(job);
  }
  return [...found.values()];
}
