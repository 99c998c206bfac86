// @ts-nocheck
import { feeds, query, restricted } from '../live.js';
import { healthOf } from '../model.js';
import { parameter, setParameters } from '../router.js';
import { h } from '../ui/dom.js';
import * as format from '../ui/format.js';
import {
  card,
  dim,
  empty,
  facts,
  header,
  loading,
  nodeLink,
  notFound,
  omitted,
  result,
  revisionLink,
  some,
  status,
  tag,
  time,
  url,
} from '../ui/parts.js';
import { list, table } from '../ui/table.js';
import { incidentRow } from './incidents.js';

const parent = { title: 'Revisions', href: 'revisions' };

const allRevisions = () =>
  feeds.revisions && [...feeds.revisions.revisions, ...feeds.revisions.rolled_back].sort((a, b) => b.revision - a.revision);

const stateOf = r => {
  const state = r.state || (r.watch !== 'done' && r.watch) || (r.active && 'active');
  return state ? status(healthOf(state)) : dim('superseded');
};

const progress = (done, all, label) => [
  h('progress', { value: done, max: all || 1, 'aria-label': label }),
  `${done} of ${format.plural(all, 'node')}`,
];

// rollout shows a rollout in waves or a watch until a later revision, other than its rollback, replaces it.
function rollout() {
  const r = feeds.rollout,
    open = ['watching', 'regressed'].includes(r?.state),
    undone = r?.watch && ['rolled_back', 'aborted'].includes(r.state);
  return (
    r?.state &&
    (open || Number(r.revision) + (undone ? 1 : 0) >= feeds.status?.revision) &&
    card(
      { title: `Rollout of revision ${r.revision}`, id: 'rollout' },
      facts([
        ['State', status(healthOf(r.state))],
        ['Wave', r.wave > 0 && `${r.wave} of ${r.waves}`],
        ['Progress', progress(r.new, r.new + r.old, 'Nodes with the new revision')],
        ['Details', r.reason],
      ]),
    )
  );
}

// apply shows an apply that is running or did not succeed.
function apply() {
  const a = feeds.apply;
  if (
    !a ||
    a.dry_run ||
    ['applied', 'unchanged', 'detached'].includes(a.outcome) ||
    Number(feeds.rollout?.revision) === a.revision
  )
    return;
  const waiting = a.nodes.filter(n => n.phase !== 'serving'),
    all = Object.values(a.phases).reduce((sum, n) => sum + n, 0);
  return card(
    { title: a.ended ? 'Last apply' : `Applying revision ${a.revision}`, id: 'apply' },
    facts([
      ['State', status(healthOf(a.ended ? a.outcome || 'failed' : 'running'))],
      ['Started', [time(a.began), ` by ${a.author}`]],
      ['Progress', all > 0 && progress(a.phases.serving ?? 0, all, 'Nodes that serve the revision')],
      ['Reason', a.reason],
      ['Nodes', waiting.length > 0 && some(waiting, n => [nodeLink(n.name), ` ${n.phase}`, n.note && ` (${n.note})`], 10)],
    ]),
  );
}

// inProgress compares the old and the new version of each running deploy, rollout and watch.
function inProgress() {
  const changes = (feeds.verdict?.incidents ?? []).filter(i => i.phase || i.versions.length > 0);
  if (changes.length === 0) return;
  return h('section.verdict', { id: 'progress', 'aria-label': 'In progress' }, changes.map(incidentRow));
}

function deploys() {
  const rows = feeds.revisions?.deploys ?? [];
  return (
    rows.length > 0 &&
    card(
      { title: 'Deploys', id: 'deploys', note: 'The latest changes of service members' },
      table(
        [
          { title: 'Service', cell: d => h('span.name', d.service) },
          { title: 'Message', type: 'grow', cell: d => [d.message || dim(d.kind), d.reason && h('small', d.reason)] },
          { title: 'Result', cell: d => status(healthOf(d.result)) },
          { title: 'Members', type: 'wide soft', cell: d => some(d.members) },
          { title: 'Author', type: 'wide soft', cell: d => d.author },
          { title: 'Time', type: 'number soft', cell: d => time(d.ended) },
        ],
        rows,
      ),
    )
  );
}

export function revisionsPage() {
  const render = list(
    'revision',
    r => `#${r.revision} ${r.author} ${r.message} ${r.digest} ${r.team ?? ''} ${r.state ?? ''}`,
  );
  return () => {
    const rows = allRevisions();
    return [
      header({ title: 'Revisions', about: 'Every applied config, newest first. Select one to see what it changed.' }),
      h('div.stack', inProgress(), rollout(), apply()),
      render({
        rows,
        none: empty('revisions', 'No config has been applied yet', 'Run ', h('code', 'pyservectl apply FILE'), '.'),
        columns: [
          { title: 'No.', sort: r => r.revision, cell: r => revisionLink(r.revision) },
          {
            title: 'Message',
            type: 'grow',
            cell: r => [
              h('a', { href: url('revision', { number: r.revision }) }, r.message || dim('no message')),
              r.reason && h('small', r.reason),
            ],
          },
          { title: 'State', cell: stateOf },
          rows?.some(r => r.team) && { title: 'Team', type: 'wide soft', sort: r => r.team ?? '', cell: r => r.team },
          { title: 'Author', type: 'wide soft', sort: r => r.author, cell: r => r.author },
          { title: 'Digest', type: 'wide soft', cell: r => h('code', r.digest.slice(0, 12)) },
          { title: 'Created', type: 'number soft', sort: r => Date.parse(r.created), cell: r => time(r.created) },
        ],
      }),
      h('div.stack', deploys()),
    ];
  };
}

const signs = { created: ['+', 'ok'], changed: ['~', 'warn'], removed: ['−', 'bad'] };

function changeList({ changes, more }) {
  if (changes.length === 0) return empty('ok', 'No differences');
  return [
    h(
      'ul.changes',
      changes.map(c =>
        h(
          'li',
          h(
            'div',
            h(`span.code.${signs[c.action][1]}`, `${signs[c.action][0]} ${c.action}`),
            h('span.name', c.kind === 'listener' && c.name === 'default' ? 'main' : c.name),
            tag(c.kind),
          ),
          c.details.length > 0 && h('pre', c.details.join('\n')),
        ),
      ),
    ),
    more > 0 && h('p.pager.dim', `and ${format.count(more)} more`),
  ];
}

export function revisionPage(signal) {
  const number = Number(parameter('number')),
    changes = query(signal);
  function diff(revision) {
    if (restricted) return omitted('Diffs are');
    if (!revision.whole) return empty('revisions', 'This config is not stored', 'Only the history entry is kept.');
    const others = feeds.revisions.revisions.filter(r => r.whole && r !== revision).map(r => r.revision);
    const from = Number(
      parameter('from') || (others.includes(revision.parent) ? revision.parent : (others.find(n => n < number) ?? 0)),
    );
    return [
      h(
        'div.toolbar',
        h(
          'label',
          dim('Compared with '),
          h(
            'select',
            { onchange: event => setParameters({ from: event.target.value }) },
            [...others, 0].map(n =>
              h('option', { value: n, selected: n === from }, n ? `revision ${n}` : 'an empty config'),
            ),
          ),
        ),
      ),
      result(changes(url('changes', { from, to: number })), changeList),
    ];
  }
  return () => {
    if (!feeds.revisions) return loading();
    const r = allRevisions().find(r => r.revision === number),
      title = `Revision ${parameter('number')}`;
    if (!r)
      return Number(feeds.rollout?.revision) === number
        ? [header({ title, parent }), rollout()]
        : notFound('revision', title, parent);
    return [
      header({ title, parent, badge: stateOf(r) }),
      card(
        {},
        facts([
          ['Message', r.message],
          ['Author', r.author],
          ['Team', r.team],
          ['Created', [format.dateTime(r.created), dim(' · ', time(r.created))]],
          ['Digest', h('code', r.digest)],
          ['Reason', r.reason],
        ]),
      ),
      card({ title: 'Changes', id: 'changes' }, diff(r)),
    ];
  };
}
