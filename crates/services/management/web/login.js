// The login page: single sign-on, the password form, or both.

import { logIn } from "./api.js";
import { h } from "./dom.js";
import { options, signIn, signOut } from "./sign-on.js";

const NO_WAY = "Passwords are disabled, and single sign-on is not configured.";

/**
 * @param {string | undefined} problem why the last login failed or ended
 * @param {() => void} start opens the UI after a login with a password
 * @param {import("./tokens.js").Tokens | null} [refused] the tokens that the broker has just refused
 * @returns {HTMLElement}
 */
export function loginPage(problem, start, refused) {
  const { password: hasPassword, resources } = options;
  const alarm = h("div", { class: "alarm", role: "alert" });
  const tell = (text) => Object.assign(alarm, { textContent: text ?? "", hidden: !text });
  tell(problem ?? (hasPassword || resources.length ? null : NO_WAY));

  const action = (text, kind, run) => h("button", { class: kind, type: "button", onclick: async ({ target }) => {
    target.disabled = true;
    await run().catch((error) => tell(error.message));
    target.disabled = false;
  } }, text);
  const signOn = resources.map((resource) => {
    const text = resources.length === 1 && resource.label === resource.id ? "Sign in with single sign-on" : `Sign in to ${resource.label}`;
    return action(text, "main", () => signIn(resource));
  });
  // The provider would log the same account in again without asking.
  const switchAccount = refused?.id_token ? action("Log out at the identity provider", null, () => signOut(refused)) : null;

  const user = h("input", { name: "user", autocomplete: "username", required: true });
  const password = h("input", { name: "password", type: "password", autocomplete: "current-password" });
  const passwordFields = hasPassword ? [
    signOn.length ? h("div", { class: "soft or" }, "or") : null,
    h("label", { class: "field" }, "User", user), h("label", { class: "field" }, "Password", password),
    h("button", { class: signOn.length ? null : "main", type: "submit" }, "Log in"),
  ] : null;
  const submit = (event) => {
    event.preventDefault();
    logIn(user.value, password.value);
    start();
  };
  return h("div", { class: "login" }, h("form", { class: "box", onsubmit: submit },
    h("img", { src: "web/icon.svg", alt: "" }), h("h1", {}, "leveret"), alarm, signOn, switchAccount, passwordFields));
}
