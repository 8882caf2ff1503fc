// The services, with their loans and health.

import { fill, make, time } from "./text.js";

const section = document.getElementById("services");

/** Show the services. `lastSeen(service)` returns when it was last seen if it is stale, and otherwise null. */
export function showServices(services, lastSeen) {
  section.hidden = !services.length;
  fill(section.querySelector("ul"), services.map((service) => ({ ...service, seen: lastSeen(service) })), serviceItem);
}

function loanText({ holder, since, waiting }) {
  const start = since ? ` since ${time(since)}` : "";
  return `on loan${holder ? ` to ${holder}` : ""}${start}${waiting ? `, ${waiting} waiting` : ""}`;
}

function serviceItem({ url, address, description, on_loan, metadata = {}, unhealthy, fence, device, seen, ...status }) {
  const loan = on_loan ? [make("span", "loan", loanText(status)), " "] : [];
  const health = unhealthy ? [make("span", "loan unhealthy", `unhealthy: ${unhealthy}`), " "] : [];
  const pairs = Object.entries(metadata).map(([key, value]) => `${key}=${value}`);
  const facts = [device && `device ${device}`, address, fence && `leader, fence ${fence}`, ...pairs];
  if (seen) facts.push(`as of ${time(seen)}`);
  const details = make("small", "", facts.filter(Boolean).join(" · "));
  return make("li", seen ? "old" : "", make("b", "", url), " ", ...health, ...loan, description, " ", details);
}
