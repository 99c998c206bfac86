// The page receives the cluster's state every few seconds, and apply progress more often.

import { find, list, setText, table } from './page.js';
import { known, showChanges } from './changes.js';

const amount = n => n >= 10 || n === 0 ? Math.round(n).toLocaleString('en') : n.toFixed(1);
const time = ms => !ms ? '' : ms >= 1000 ? amount(ms / 1000) + ' s' : amount(ms) + ' ms';
const clock = text => text ? new Date(text).toLocaleTimeString() : '';
// when omits today's date.
const when = text => text && new Date(text).toDateString() === new Date().toDateString() ? clock(text) : day(text);
const day = text => text ? new Date(text).toLocaleString([], { dateStyle: 'medium', timeStyle: 'short' }) : '';

// The sparklines show the last two minutes.
const history = {};
function figure(id, value, text) {
  setText(find(id), text);
  const line = history[id] ??= [];
  line.push(value);
  if (line.length > 60) line.shift();
  const top = Math.max(...line, 1e-9);
  const points = line.map((v, i) => `${120 - (line.length - 1 - i) * 2},${31 - 29 * v / top}`);
  find(id + '-line').firstElementChild.setAttribute('points', points.join(' '));
}

const rates = [
  ['Requests/s', r => amount(r.requests), 'number'],
  ['5xx/s', r => amount(r.errors), 'number'],
  ['4xx/s', r => amount(r.refused), 'number less'],
  ['p50', r => time(r.p50_ms), 'number less'],
  ['p95', r => time(r.p95_ms), 'number less'],
  ['p99', r => time(r.p99_ms), 'number'],
];

// showApply shows the running or last apply. Once it has ended, only nodes without the revision are listed.
function showApply(a) {
  find('apply').hidden = !a;
  if (!a) return;
  const running = !a.ended;
  setText(find('apply').querySelector('h2'), running ? 'Applying' : 'Last apply');
  const what = `${a.dry_run ? 'Dry run' : 'Revision ' + a.revision} by ${a.author}${a.message ? `, “${a.message}”` : ''}`;
  const counts = Object.entries(a.phases).map(([phase, n]) => `${n} ${phase}`).join(', ');
  const outcome = running ? 'running' : a.outcome || 'failed';
  setText(find('apply-state'), `${what}: ${outcome} ${running ? 'since ' + clock(a.began) : 'at ' + clock(a.ended)}${counts ? `, nodes: ${counts}` : ''}${a.reason ? `. ${a.reason}` : ''}`);
  find('apply-state').className = running ? 'wait' : ['refused', 'incomplete', 'failed'].includes(outcome) ? 'bad' : '';
  table('apply', [['Node', n => n.name, 'name'], ['State', n => n.phase], ['Reason', n => n.note, 'long']],
    a.nodes.filter(n => running || !['offered', 'prepared', 'serving'].includes(n.phase)));
}

// causes groups failures with the same cause, since a backend that is down fails thousands of requests.
function causes(rows) {
  const all = new Map();
  for (const f of rows) { // newest first
    const key = [f.route, f.status, f.reason, f.setting].join('\n');
    const cause = all.get(key) || { key, newest: f, count: 0 };
    all.set(key, { ...cause, count: cause.count + 1, since: f.time });
  }
  return [...all.values()].sort((a, b) => a.key < b.key ? -1 : 1); // sorting by time would reorder them constantly
}

function failures(id, rows) {
  find(id).hidden = !rows.length;
  list(find(id).querySelector('ul'), causes(rows), cause => cause.key, ({ newest: f, count, since }) => {
    const tried = f.attempts.map(a => `${a.backend}: ${a.error || a.status} after ${a.took}`).join('; ');
    return [
      [f.status || 'closed', 'status'],
      [`${f.method} ${f.host}${f.path}`, 'name'],
      [clock(f.time) + (count > 1 ? `, and ${count - 1} more like this since ${clock(since)}` : ''), 'dim'],
      [f.reason, 'line'],
      [f.setting && `Setting: ${f.setting}`, 'detail'],
      [tried ? `Tried ${tried}` : f.error, 'detail'],
      [`${f.route === 'none' ? 'No route' : 'Route ' + f.route}, node ${f.node}, request ID ${f.request_id}`, 'detail'],
    ];
  });
}

// show renders the cluster's state.
function show(s) {
  const { status, top } = s;
  const serving = status.converged ? 'every node serves it' : 'not every node serves it';
  setText(find('state'), status.revision ? `Revision ${status.revision}: ${serving}` : 'Nothing was applied yet');
  find('state').className = status.revision && status.converged && !status.problems.length ? 'good' : 'wait';
  const notes = new Set([...status.problems.map(p => p.message), ...status.notes || []]);
  list(find('notes'), [...notes], note => note, note => [[note, '']]);

  const sum = key => top.nodes.reduce((all, n) => all + n[key], 0);
  const p99 = Math.max(0, ...top.nodes.map(n => n.p99_ms));
  figure('requests', sum('requests'), amount(sum('requests')));
  figure('errors', sum('errors'), amount(sum('errors')));
  figure('p99', p99, time(p99) || '–');
  figure('websockets', sum('websockets'), amount(sum('websockets')));

  find('rollout').hidden = !s.rollout;
  setText(find('rollout-state'), s.rollout);
  const traffic = Object.fromEntries(top.nodes.map(n => [n.name, n]));
  const none = { requests: 0, errors: 0, refused: 0 };
  table('nodes', [
    ['Name', n => n.name, 'name'], ['State', n => n.state], ['Revision', n => n.revision || '', 'number less'],
    ...rates.map(([title, value, classes]) => [title, n => value(traffic[n.name] || none), classes]),
    ['Note', n => n.note, 'long'],
  ], status.nodes, 'No node has joined yet.');
  table('routes', [['Route', r => r.route, 'name'], ...rates], top.routes, 'No requests.');
  failures('failed', s.failed);
  failures('refused', s.refused);
  find('maintenance').hidden = !s.maintenance.length;
  table('maintenance', [['Route', m => m.route, 'name'], ['Until', m => day(m.until)], ['By', m => m.author]], s.maintenance);
  table('backends', [
    ['Route', b => b.route, 'name half'], ['Backend', b => b.address, 'name half'], ['State', b => b.state], ['Since', b => when(b.since), 'time less'],
    ...rates.map(([title, value, classes]) => [title, b => b.rates ? value(b.rates) : '', classes]),
    ['Reason', b => [b.reason, b.fail_open && 'still used, because too few backends are healthy'].filter(Boolean).join('; '), 'long'],
  ], s.backends, s.more_backends ? '' : 'None.');
  if (s.more_backends) setText(find('backends').querySelector('.none'), `and ${s.more_backends} more: pyservectl get backends`);
  known(s.revisions);
  table('revisions', [
    ['Revision', r => r.revision, 'number'], ['Applied', r => day(r.created)], ['By', r => r.author, 'less'],
    ['', r => r.active ? 'active' : '', 'good'], ['', r => r.whole ? 'Changes' : '', '', showChanges], ['Message', r => r.message, 'long'],
  ], s.revisions, 'None.');
  find('certificates').hidden = !s.certificates?.length;
  table('certificates', [
    ['Names', c => c.names.join(', '), 'name'], ['State', c => c.state], ['Expires', c => day(c.expires)], ['Reason', c => c.reason, 'long'],
  ], s.certificates || []);
  table('events', [
    ['Time', e => when(e.time), 'time'], ['Event', e => e.kind, 'time'], ['Subject', e => e.subject, 'name'], ['Message', e => e.message, 'long'],
  ], s.events, 'None.');
}

const source = new EventSource('live');
source.addEventListener('state', e => {
  find('lost').hidden = true;
  show(JSON.parse(e.data));
});
source.addEventListener('apply', e => showApply(JSON.parse(e.data)));
source.addEventListener('lost', e => {
  find('lost').hidden = false;
  setText(find('lost'), JSON.parse(e.data));
});
source.addEventListener('error', () => {
  if (!find('lost').hidden) return; // the reason is already shown
  find('lost').hidden = false;
  setText(find('lost'), 'pyservectl dashboard has exited.');
});
