// Adds the console's token to each request. The browser keeps it in localStorage, which only this host and port can
// read. A cookie would also reach the servers on all other ports of the host.
"use strict";

function withToken(target) {
  const url = new URL(target, location.href);
  if (url.origin === location.origin) url.searchParams.set("token", localStorage.token);
  return url.href;
}

{
  const here = new URL(location.href);
  const presented = here.searchParams.get("token");
  if ("locked" in document.currentScript.dataset) {
    // A reload, a bookmark or a new tab has no token in its URL.
    if (presented === null && localStorage.token) location.replace(withToken(here));
  } else {
    localStorage.token = presented;
    here.searchParams.delete("token");
    history.replaceState(null, "", here);
  }
}

addEventListener("click", ({ target }) => {
  const link = target instanceof Element && target.closest("a[href^='/']");
  if (link instanceof HTMLAnchorElement) link.href = withToken(link.href);
});
// Use the form's attributes, because an input named "action", for example, hides the property of that name.
// A GET form replaces the query of its action, so it gets the token as a field instead.
addEventListener("submit", ({ target: form }) => {
  if (form instanceof HTMLFormElement && form.matches("[method=post]")) form.setAttribute("action", withToken(form.getAttribute("action")));
});
addEventListener("formdata", ({ target: form, formData }) => {
  if (form instanceof HTMLFormElement && !form.matches("[method=post]")) formData.set("token", localStorage.token);
});
