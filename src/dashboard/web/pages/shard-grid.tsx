/** The grid of shards by nodes, which shows the role and lag of every replica. */
import type { ComponentChildren, JSX } from 'preact';
import { useState } from 'preact/hooks';
import type { GroupSummary } from '../../protocol.js';
import { Card } from '../components/card.js';
import {
  GroupLink,
  GroupStatus,
  listShards,
  metadataGroupId,
  Role,
} from '../components/cluster.js';
import { Icon } from '../components/icon.js';
import { Badge, Empty } from '../components/status.js';
import { Table, type Column } from '../components/table.js';
import { useDashboard } from '../state/context.js';
import {
  countNoun,
  formatBytes,
  formatCompact,
  formatCount,
  formatIfKnown,
  sum,
} from '../text/format.js';

/** With more shards than this, the healthy ones share one row. */
const ungroupedShardsMax = 64;
const rowsPerPageWhenGrouped = 16;
/** A busy replica is always a few entries behind. From this lag on it is highlighted. */
const notableLag = 1000;
const healthOrder = ['critical', 'degraded', 'healthy'];

type Row =
  | { readonly kind: 'one'; readonly group: GroupSummary }
  | { readonly kind: 'healthy'; readonly groups: readonly GroupSummary[] };

function arrangeRows(groups: readonly GroupSummary[], isExpanded: boolean): readonly Row[] {
  const isBundled = ({ id, health }: GroupSummary): boolean =>
    id !== metadataGroupId && health === 'healthy';
  const toRow = (group: GroupSummary): Row => ({ kind: 'one', group });
  const healthy = groups.filter(isBundled);
  const others = groups
    .filter((group) => !isBundled(group))
    .sort((a, b) => healthOrder.indexOf(a.health) - healthOrder.indexOf(b.health));
  if (healthy.length === 0) return others.map(toRow);
  return [
    { kind: 'healthy', groups: healthy },
    ...[...(isExpanded ? healthy : []), ...others].map(toRow),
  ];
}

export function ShardGrid(): JSX.Element {
  const { overview } = useDashboard();
  const [isExpanded, setExpanded] = useState(false);
  const [search, setSearch] = useState('');
  const shardCount = listShards(overview).length;
  const isGrouped = shardCount > ungroupedShardsMax;
  const wanted = isGrouped ? search.trim() : '';
  const rows =
    isGrouped && wanted === ''
      ? arrangeRows(overview.groups, isExpanded)
      : overview.groups
          .filter(({ id }) => String(id).startsWith(wanted))
          .map((group): Row => ({ kind: 'one', group }));
  const renderName = (row: Row): JSX.Element =>
    row.kind === 'one' ? (
      <GroupLink id={row.group.id} />
    ) : (
      <button
        type="button"
        class="disclosure"
        aria-expanded={isExpanded}
        onClick={() => setExpanded(!isExpanded)}
      >
        {countNoun(row.groups.length, 'healthy shard')}
        <Icon name={isExpanded ? 'down' : 'right'} />
      </button>
    );
  const columns: readonly Column<Row>[] = [
    ['Shard', renderName, 'sticky'],
    [
      'Status',
      (row) => <GroupStatus health={row.kind === 'one' ? row.group.health : 'healthy'} />,
      'health',
    ],
    ['Slots', (row) => renderTotal(row, ({ slots }) => slots), 'number secondary'],
    ['Keys', (row) => renderTotal(row, ({ keys }) => keys), 'number secondary'],
    ['Size', (row) => renderTotal(row, ({ bytes }) => bytes, formatBytes), 'number secondary'],
    ...overview.nodes.map(({ id }): Column<Row> => [
      `Node ${id}`,
      (row) => renderCell(row, id),
      'replica',
    ]),
  ];
  const finder = (
    <input
      type="search"
      aria-label="Find a shard by its id"
      placeholder="Find a shard by its id"
      value={search}
      onInput={(event) => setSearch(event.currentTarget.value)}
    />
  );
  return (
    <Card title="Shards" remark={formatCount(shardCount)} controls={isGrouped && finder}>
      {rows.length === 0 ? (
        <Empty icon="search" title="No such shard">
          No shard has an id that begins like this.
        </Empty>
      ) : (
        <Table
          label="Shards"
          columns={columns}
          rows={rows}
          identify={(row) => (row.kind === 'one' ? row.group.id : row.kind)}
          rowsPerPage={isGrouped ? rowsPerPageWhenGrouped : ungroupedShardsMax + 1}
        />
      )}
    </Card>
  );
}

function renderTotal(
  row: Row,
  read: (group: GroupSummary) => number | null,
  format = formatCount,
): string {
  if (row.kind === 'healthy') return format(sum(row.groups.map((group) => read(group) ?? 0)));
  return formatIfKnown(row.group.id === metadataGroupId ? null : read(row.group), format);
}

function renderCell(row: Row, node: number): ComponentChildren {
  const groups = row.kind === 'one' ? [row.group] : row.groups;
  const replicas = groups.flatMap((group) => group.replicas.filter(([on]) => on === node));
  const [first] = replicas;
  if (first === undefined) return <span class="visually-hidden">No replica</span>;
  const lag = Math.max(...replicas.map((replica) => replica[2]));
  const leads = replicas.filter(([, role]) => role === 'leader').length;
  return (
    <span class="row">
      {row.kind === 'one' ? (
        <Role role={first[1]} />
      ) : (
        <Badge tone="active">
          Leads {formatCount(leads)} of {formatCount(replicas.length)}
        </Badge>
      )}
      {lag > 0 && (
        <span class={lag < notableLag ? 'lag secondary' : 'lag warn'}>
          lag {formatCompact(lag)}
        </span>
      )}
    </span>
  );
}
