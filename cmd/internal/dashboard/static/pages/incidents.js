// One row per cause: what is wrong, the evidence, the effects and the next command.

import { h } from '../ui/dom.js';
import * as format from '../ui/format.js';
import { icon } from '../ui/icons.js';
import { tag } from '../ui/parts.js';

/**
 * @typedef {object} Version one side of a change in progress; the rates are null if they are unknown
 * @property {string} name
 * @property {number | null} requests
 * @property {number | null} errors
 * @property {number | null} p95_ms
 *
 * @typedef {object} Incident see verdict.go
 * @property {string} kind
 * @property {string} subject
 * @property {string} level
 * @property {string} link
 * @property {string} title
 * @property {string} evidence
 * @property {string[]} effects
 * @property {string} advice
 * @property {string} command
 * @property {string} phase
 * @property {Version[]} versions
 */

/** The command that was copied last, so that its button can confirm it across renderings. */
let copied = '';

/** @param {Incident} incident */
export function incidentRow(incident) {
  const { kind, subject, level, link, title, evidence, effects, advice, command, phase, versions } = incident;
  return h(
    `div.incident.${level}`,
    { 'data-key': `${kind} ${subject}` },
    h(
      'a',
      { href: link },
      icon(level),
      h('h2', title, phase && tag(phase)),
      icon('next'),
      evidence && h('p.dim', capitalize(evidence)),
      effects.map(effect => h('p.effect', capitalize(effect))),
    ),
    versions.length > 0 && h('div.versions', versions.map(versionBox)),
    advice && h('p.advice.dim', capitalize(advice), command && ':'),
    command && commandLine(command),
  );
}

/**
 * capitalize leaves a first word alone if it may be a name, an address or a config key.
 * @param {string} text
 */
const capitalize = text => text.replace(/^[a-z](?=[a-z]* )/, letter => letter.toUpperCase());

/**
 * @param {Version} version
 * @param {number} index
 */
function versionBox(version, index) {
  /** @type {(value: string, unit: string) => HTMLElement} */
  const figure = (value, unit) => h('span', h('b', value), ' ', h('span.dim', unit));
  return h(
    'div',
    h('p', h('b', index === 0 ? 'Old' : 'New'), ' ', h('span.dim', version.name)),
    h(
      'p.figures',
      figure(format.rate(version.requests), 'requests/s'),
      figure(format.percent(format.errorRatio(version)), 'errors'),
      figure(format.latency(version.p95_ms), 'p95'),
    ),
  );
}

/** @param {string} command */
function commandLine(command) {
  const words = command.split(' ').map((word, i) => [i > 0 && ' ', h('span', word)]); // lines break between them
  const code = h('code', words);
  const shown = code.textContent; // with any invisible characters escaped
  const copy = async () => {
    await navigator.clipboard.writeText(shown);
    copied = shown;
    dispatchEvent(new Event('datachange'));
  };
  // Browsers offer the clipboard only over HTTPS and on localhost. A click on the command also selects it.
  return h(
    'div.command',
    code,
    navigator.clipboard && h('button.button', { onclick: copy }, copied === shown ? 'Copied' : 'Copy'),
  );
}
