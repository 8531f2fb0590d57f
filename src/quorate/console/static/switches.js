// Switches the theme and the language. The documentation site has a page for each language, and the console a cookie.
"use strict";

{
  const page = document.documentElement;
  if (localStorage.theme) page.dataset.theme = localStorage.theme;

  addEventListener("DOMContentLoaded", () => {
    document.getElementById("theme").addEventListener("click", () => {
      const dark = page.dataset.theme ? page.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
      localStorage.theme = page.dataset.theme = dark ? "light" : "dark";
    });
    const language = document.getElementById("language");
    language.addEventListener("click", () => {
      if (language.dataset.page) return location.replace(language.dataset.page + location.search);
      document.cookie = `quorate-language=${language.lang}; path=/; max-age=31536000; samesite=lax`;
      if (globalThis.withToken) history.replaceState(null, "", withToken(location.href));
      location.reload();
    });
  });
}
