// Starts the installed Chromium, and opens a tab that notes everything the console must never do.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { fileURLToPath } from "node:url";
import { chromium } from "playwright-core";
import { TIMEOUT_MS } from "./agents.js";

/** @import { Browser } from "playwright-core" */

const ASSETS = fileURLToPath(new URL("../../gateway/src/gateway/console/assets", import.meta.url));

export function launch() {
  const executablePath = (process.env.PATH ?? "").split(delimiter).map((dir) => join(dir, "chromium")).find(existsSync);
  assert(executablePath, "chromium is not on the PATH");
  const quiet = ["--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"];
  return chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic", ...quiet] });
}

/**
 * Opens a tab. `faults` collects script errors, violations of the content security policy,
 * dialogs, requests that could change something, and requests to other origins.
 * @param {Browser} browser
 */
export async function openTab(browser) {
  const page = await browser.newPage();
  page.setDefaultTimeout(TIMEOUT_MS);
  /** @type {string[]} */
  const faults = [];
  page.on("pageerror", (error) => faults.push(error.stack ?? error.message));
  page.on("dialog", (dialog) => faults.push(`dialog: ${dialog.message()}`) && dialog.dismiss());
  page.on("console", (message) => {
    // Chromium logs each failed request. The API may refuse or be down, and the console shows that.
    const isApiFailure = message.text().startsWith("Failed to load resource") && message.location().url.includes("/v1/");
    if (message.type() === "error" && !isApiFailure) faults.push(`${message.text()} (${message.location().url})`);
  });
  page.on("request", (request) => {
    const isFirst = request.isNavigationRequest() && page.url() === "about:blank";
    const isOwn = isFirst || new URL(request.url()).origin === new URL(page.url()).origin;
    if (!isOwn || request.method() !== "GET") faults.push(`${request.method()} ${request.url()}`);
  });
  await page.addInitScript(() => {
    addEventListener("securitypolicyviolation", (event) => console.error(`violates ${event.violatedDirective}`));
  });
  if (process.env.QUORATE_CONSOLE_FROM_SOURCE) {
    // This tries edited files without a build. The headers are still the agent's.
    await page.route(/\/console(\/.*)?$/, async (route) => {
      const { origin, pathname } = new URL(route.request().url());
      const policy = (await fetch(`${origin}/console`)).headers.get("content-security-policy") ?? "";
      const path = join(ASSETS, pathname.match(/[^/]+\.\w+$/)?.[0] ?? "index.html");
      await route.fulfill({ path, headers: { "content-security-policy": policy } });
    });
  }
  return { page, faults };
}
