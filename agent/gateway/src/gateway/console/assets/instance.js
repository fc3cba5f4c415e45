// Derives what the pages show about an instance of a service: its state, the reason for it, and what a search finds.

import { pairs } from "./format.js";

/** @param {Api.Service} instance */
const warningChecks = ({ state, checks = [] }) => (state === "healthy" ? checks.filter((it) => it.state === "warning") : []);

/**
 * Returns `warning` for a healthy instance with a check that warns, and else the state that the API reports.
 * @param {Api.Service} instance
 */
export const instanceState = (instance) => (warningChecks(instance).length ? "warning" : instance.state);

/**
 * Returns why an instance warns or is not healthy, or an empty string.
 * @param {Api.Service} instance
 */
export const instanceReason = (instance) =>
  warningChecks(instance).map((it) => it.output || `check ${it.id} warns`).join("; ") || (instance.reason ?? "");

/**
 * Returns the texts in which a search looks.
 * @param {Api.Service} instance
 */
export const instanceTexts = ({ name, id = "", agent, address, tags, labels = [] }) =>
  [name, id, agent, address, ...pairs(tags), ...labels];

/** @param {Api.Service} instance */
export const instanceKey = ({ agent, name, address, id }) => `${agent} ${name} ${address} ${id}`;
