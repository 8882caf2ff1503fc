// The actions. The operator confirms each one. It is sent with the token, which this tab remembers until it is closed.

import { make, write } from "./text.js";

const dialog = document.getElementById("ask");
const form = dialog.querySelector("form");
const label = dialog.querySelector("label");
const token = label.querySelector("input");
const [no, yes] = form.querySelectorAll("button");
const answer = document.getElementById("answer");
let order = null;

/** A button that does `what` to the group or queue `name`, after a question. */
export function action(text, what, name, question) {
  const button = make("button", "", text);
  button.type = "button";
  button.addEventListener("click", () => ask({ what, name }, question));
  return button;
}

function ask(wanted, question) {
  order = wanted;
  write(document.getElementById("question"), question);
  write(answer, "");
  show(false);
  label.hidden = Boolean(sessionStorage.getItem("token"));
  dialog.showModal();
}

/** Remove the button that confirms once the action was sent. It is disabled too, or the Enter key would press it. */
function show(sent) {
  yes.hidden = yes.disabled = sent;
  write(no, sent ? "Close" : "Cancel");
}

no.addEventListener("click", () => dialog.close());
form.addEventListener("submit", async (event) => {
  event.preventDefault();
  if (token.value) sessionStorage.setItem("token", token.value);
  token.value = "";
  label.hidden = true;
  write(answer, "…");
  show(true);
  const sent = order;
  const tell = (text, done) => {
    if (order !== sent) return; // the dialog is about another action by now
    write(answer, text);
    show(done);
    (label.hidden ? no : token).focus();
  };
  const headers = { "Politics-Token": sessionStorage.getItem("token") ?? "" };
  try {
    const response = await fetch("act", { method: "POST", headers, body: JSON.stringify(order) });
    const { said } = await response.json();
    if (response.status === 403) {
      sessionStorage.removeItem("token");
      label.hidden = false;
    }
    tell(said, response.ok);
  } catch {
    tell("No answer came. It may have been done: look at the page before you try again.", false);
  }
});
