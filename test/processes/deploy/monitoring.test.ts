/** Tests alerts.yaml and grafana.json with Prometheus. */
import { expect } from 'chai';
import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { load } from 'js-yaml';
import { freePortBlock, parsePort } from '../../../src/testing/ports.js';
import { RedisClient } from '../../support/redis-client.js';
import { bytes, startCluster, type RunningCluster } from '../support/fixture.js';
import { deployDirectory, execute, isInstalled, readDeployFile } from './deploy-files.js';

interface Rule {
  readonly alert: string;
  readonly expr: string;
}

const rulesFile = join(deployDirectory, 'alerts.yaml');
const { groups } = load(readDeployFile('alerts.yaml')) as { groups: { rules: Rule[] }[] };
const rules = groups.flatMap((group) => group.rules);

/** Maps series to their values in promtool's notation: `5+2x9` is 5, 7, 9 and so on, one a minute. */
type Series = Readonly<Record<string, string>>;

/** Returns a case that fires and one that stays silent, which differ in the values of one series. */
const vary = (
  name: string,
  firing: string,
  silent: string,
  others: Series = {},
): [Series, Series] => [
  { ...others, [name]: firing },
  { ...others, [name]: silent },
];

const syncBucket = 'quorate_raft_log_sync_duration_seconds_bucket';
const cases: Readonly<Record<string, readonly [firing: Series, silent: Series]>> = {
  NodeDown: vary('up{job="db/quorate"}', '0x9', '1x8 0', { 'up{job="other"}': '0x9' }),
  NoNodeFound: vary('up{job="db/quorate"}', '1 stale', '1x9', { 'up{job="other"}': '1x9' }),
  // The alert must not start over when another node becomes the metadata leader.
  ClusterCritical: vary('quorate_problems{instance="2",severity="critical"}', '_x9 1', '_x9 0', {
    'quorate_problems{instance="1",severity="critical"}': '1x8 stale',
  }),
  ClusterDegraded: vary('quorate_problems{severity="degraded"}', '2x9', '0x6 2 2 2'),
  ClusterNeedsAttention: vary('quorate_problems{severity="warning"}', '1x9', '0x9', {
    'quorate_problems{severity="warning",kind="restore_point_missed"}': '1x9',
    'quorate_problems{severity="warning",kind="standby_lagging"}': '1x9',
  }),
  ReplicasDiffer: vary('quorate_problems{kind="replicas_differ"}', '1x9', '0x9'),
  // The alert must not start over when a failing backup becomes a missed one.
  BackupsFailing: vary('quorate_problems{kind="backup_missed"}', '0x7 1 1', '0x9', {
    'quorate_problems{kind="backup_failed"}': '1x7 0 0',
  }),
  RestorePointsFailing: vary('quorate_problems{kind="restore_point_missed"}', '0x8 1', '0x9', {
    'quorate_problems{kind="restore_point_failed"}': '1x8 0',
  }),
  StandbyBehind: vary('quorate_problems{kind="standby_lagging"}', '0x8 1', '0x9', {
    'quorate_problems{kind="standby_failed"}': '1x7 0 0',
    'quorate_problems{kind="standby_agent_down"}': '0x7 1 0',
  }),
  StandbyDiverged: vary('quorate_problems{kind="standby_diverged"}', '0x8 1', '0x9'),
  PromotionUnfinished: vary('quorate_problems{kind="standby_promoting"}', '1x9', '0x6 1 1 1'),
  PrimaryClosed: vary('quorate_problems{kind="primary_closed"}', '1x9', '0x6 1 1 1'),
  ProblemsNotReported: vary('quorate_problems{job="a"}', '0 stale', '0x9', {
    'quorate_cluster_info{job="a"}': '1x9',
    'quorate_problems{job="b"}': '0x9',
  }),
  NodeRestarting: vary('process_start_time_seconds{job="quorate"}', '1x6 2 3 4', '1x7 2 3', {
    'process_start_time_seconds{job="other"}': '1+1x9',
  }),
  // The leader of the same shard in another cluster must not silence the alert.
  ShardHasNoLeader: vary('quorate_shard_role{job="a",shard="1",role="leader"}', '1 stale', '1x9', {
    'quorate_shard_term{job="a",shard="1"}': '2x9',
    'quorate_shard_role{job="b",shard="1",role="leader"}': '1x9',
  }),
  // After the loss of all disks, the old identity exists only in the past.
  ClusterIdentityChanged: [
    {
      'quorate_cluster_info{job="a",identity="old"}': '1 stale',
      'quorate_cluster_info{job="a",identity="new"}': '_x8 1 1',
    },
    {
      'quorate_cluster_info{job="a",instance="1",identity="old"}': '1x9',
      'quorate_cluster_info{job="a",instance="2",identity="old"}': '1x9',
      'quorate_cluster_info{job="b",identity="new"}': '1x9',
    },
  ],
  ClusterIdentityConflict: vary('quorate_cluster_identity_conflict', '1x9', '0x9'),
  PeerUnreachable: vary('quorate_peer_connected{peer="2"}', '0x9', '1x8 0'),
  RepeatedElections: vary('quorate_shard_term{shard="1"}', '1+1x9', '7x5 8 9 9 9'),
  GrpcErrors: vary('quorate_client_requests_total{code="UNAVAILABLE"}', '0+120x9', '0+30x9', {
    'quorate_client_requests_total{code="OK"}': '0+900x9',
    'quorate_client_requests_total{method="Lock",code="DEADLINE_EXCEEDED"}': '0+900x9',
  }),
  RedisErrors: vary('quorate_redis_commands_total{error="CLUSTERDOWN"}', '0+120x9', '0+30x9', {
    'quorate_redis_commands_total{error="MOVED"}': '0+900x9',
  }),
  ApplyLag: vary('quorate_shard_apply_lag_entries', '10001x9', '10000x9'),
  ReplicaLag: vary('quorate_shard_log_lag_entries', '100001x9', '100000x9'),
  ReadReplicaLag: vary('quorate_reader_lag_seconds', '11x9', '10x9'),
  SlotsLocked: vary('quorate_shard_oldest_lock_seconds', '6x9', '5x9'),
  MigrationFailed: vary('quorate_migration_failed_timestamp_seconds', '0x5 300x3', '0x9'),
  ExpiryLag: vary('quorate_shard_expiry_lag_seconds', '61x9', '60x9'),
  ClockSkew: vary('quorate_clock_offset_seconds', '-3x9', '-1x9'),
  LogTimeAhead: vary('quorate_shard_log_time_ahead_seconds', '3x9', '2x9'),
  QueueFilling: vary('quorate_queue_length', '51x9', '50x9', { quorate_queue_limit: '100x9' }),
  WatchersNearLimit: vary('quorate_watchers', '8001x9', '8000x9'),
  WatchesKeepResetting: vary('quorate_watch_resets_total', '0+1x9', '0x6 900 900 900'),
  SlowDisk: vary(`${syncBucket}{le="0.01"}`, '0+90x9', '0+100x9', {
    [`${syncBucket}{le="0.1"}`]: '0+100x9',
    [`${syncBucket}{le="+Inf"}`]: '0+100x9',
  }),
  EventLoopStalls: vary('quorate_event_loop_delay_seconds{quantile="0.999"}', '0.3x9', '0.1x9'),
  HotKey: vary('quorate_hot_key_share_ratio', '0.3x9', '0.2x9', {
    quorate_hot_key_operations_per_second: '5001x9',
  }),
  MemoryNearLimit: vary('process_resident_memory_bytes', '91x9', '90x9', {
    quorate_memory_limit_bytes: '100x9',
  }),
  DiskFilling: vary('quorate_disk_free_bytes', '399x9', '400x9', {
    quorate_disk_size_bytes: '1000x9',
    quorate_disk_reserve_bytes: '100x9',
  }),
  // Other programs export these two metrics too.
  FileDescriptorsLow: vary('process_open_fds{job="a"}', '71x9', '70x9', {
    'process_max_fds{job="a"}': '100x9',
    'quorate_disk_free_bytes{job="a"}': '1x9',
    'process_open_fds{job="other"}': '99x9',
    'process_max_fds{job="other"}': '100x9',
  }),
  EngineStalled: vary('quorate_engine_background_errors', '1x9', '0x9', {
    quorate_engine_write_stopped: '0x9',
  }),
  CertificateExpiring: vary('quorate_certificate_days_left', '29x9', '30x9'),
  ExposedWithoutTls: vary('quorate_exposed_without_tls', '1x9', '0x9'),
};

/** Returns a promtool test that expects this many instances of the alert to fire after 9 minutes. */
const toRuleTest = (alert: string, series: Series, firing: number): object => ({
  name: `${alert} fires ${firing} times`,
  interval: '1m',
  input_series: Object.entries(series).map(([name, values]) => ({ series: name, values })),
  promql_expr_test: [
    {
      expr: `count(ALERTS{alertname="Quorate${alert}", alertstate="firing"}) or vector(0)`,
      eval_time: '9m',
      exp_samples: [{ labels: '{}', value: firing }],
    },
  ],
});

describe('alerts.yaml', () => {
  it('has a firing and a silent case for each alert, which promtool confirms', async function () {
    if (!isInstalled('promtool')) this.skip();
    const tested = Object.keys(cases).map((name) => `Quorate${name}`);
    expect(rules.map(({ alert }) => alert)).to.deep.equal(tested);
    const tests = Object.entries(cases).flatMap(([alert, [firing, silent]]) => [
      toRuleTest(alert, firing, 1),
      toRuleTest(alert, silent, 0),
    ]);
    const [nearlyFull, roomy] = vary('quorate_disk_free_bytes', '149x9', '150x9', {
      quorate_disk_size_bytes: '1000x9',
      quorate_disk_reserve_bytes: '1x9',
    });
    tests.push(toRuleTest('DiskFilling', nearlyFull, 1), toRuleTest('DiskFilling', roomy, 0));
    const directory = mkdtempSync(join(tmpdir(), 'quorate-alerts-'));
    try {
      const file = join(directory, 'tests.json');
      writeFileSync(file, JSON.stringify({ rule_files: [rulesFile], tests }));
      await execute('promtool', ['check', 'rules', '--lint-fatal', rulesFile]);
      expect((await execute('promtool', ['test', 'rules', file])).stdout).to.contain('SUCCESS');
    } finally {
      rmSync(directory, { recursive: true });
    }
  });
});

interface Dashboard {
  readonly templating: { readonly list: readonly { type: string; query: string }[] };
  readonly panels: readonly { readonly targets?: { expr: string; legendFormat?: string }[] }[];
}

interface Sample {
  readonly metric: Readonly<Record<string, string>>;
  readonly value: readonly [number, string];
}

/** A query, and the labels that its results must have. */
type Query = readonly [expression: string, labels: readonly string[]];

describe('a Prometheus that scrapes a cluster', function () {
  this.timeout(120_000);
  let running: RunningCluster | undefined;
  let prometheus: ChildProcess | undefined;
  let port = 0;

  before(async function () {
    if (!isInstalled('prometheus')) this.skip();
    running = await startCluster({ shards: 2, redis: true });
    const targets = running.cluster.nodes.map(({ httpAddress }) => httpAddress);
    const job = { job_name: 'quorate', scrape_interval: '1s', static_configs: [{ targets }] };
    writeFileSync(
      join(running.directory, 'prometheus.yml'),
      JSON.stringify({ scrape_configs: [job] }),
    );
    port = await freePortBlock([0]);
    const args = ['--config.file=prometheus.yml', '--storage.tsdb.path=samples'];
    prometheus = spawn('prometheus', [...args, `--web.listen-address=127.0.0.1:${port}`], {
      cwd: running.directory,
      stdio: 'ignore',
    });
  });

  after(async () => {
    if (prometheus?.kill('SIGKILL') === true) await once(prometheus, 'exit');
    await running?.stop();
  });

  /** Sends a request that succeeds and one that fails, over each protocol. */
  async function sendRequests({ client, cluster }: RunningCluster): Promise<void> {
    const redis = new RedisClient(parsePort(cluster.node(1).redisPlainAddress ?? ''));
    const replies = await redis.askAll(['SET word text', 'INCR word']);
    redis.close();
    expect(replies.join()).to.match(/^OK,-ERR/);
    await client.get({ key: bytes('word') });
    const missing = client.replicaHash(cluster.node(1).clientAddress, { groupId: 99 });
    expect(await missing.catch(() => 'failed')).to.equal('failed');
  }

  async function hasData([expression, labels]: Query): Promise<boolean> {
    const query = expression
      .replaceAll('$job', 'quorate')
      .replaceAll(/\$instance|\$shard/g, '.*')
      .replaceAll('$__rate_interval', '1m');
    const url = `http://127.0.0.1:${port}/api/v1/query?query=${encodeURIComponent(query)}`;
    const response = await fetch(url).catch(() => undefined);
    if (response === undefined || response.status === 503) return false;
    const text = await response.text();
    if (!response.ok) throw new Error(`${query}: ${text}`);
    return (JSON.parse(text) as { data: { result: Sample[] } }).data.result.some(
      ({ metric, value }) => value[1] !== 'NaN' && labels.every((label) => label in metric),
    );
  }

  async function expectData(queries: readonly Query[]): Promise<void> {
    const started = running;
    if (started === undefined) throw new Error('the cluster did not start');
    const empty = new Set(queries);
    const waiting = started.cluster.waitFor('data for every query', 45_000, async () => {
      await sendRequests(started);
      for (const query of empty) {
        if (!(await hasData(query))) return false;
        empty.delete(query);
      }
      return true;
    });
    await waiting.catch((cause: unknown) => {
      throw new Error(`no data for ${JSON.stringify([...empty][0])}`, { cause });
    });
  }

  const findAll = (text: string, pattern: RegExp): string[] => text.match(pattern) ?? [];

  it('has data for every query and variable of grafana.json, with the labels of its legend', async () => {
    const { panels, templating } = JSON.parse(readDeployFile('grafana.json')) as Dashboard;
    const charts = panels
      .flatMap(({ targets = [] }) => targets)
      .map(({ expr, legendFormat = '' }): Query => [expr, findAll(legendFormat, /(?<={{)\w+/g)]);
    const variables = templating.list
      .filter(({ type }) => type === 'query')
      .map(({ query }): Query => {
        const [, selector = '', label = ''] = /^label_values\((.*), (\w+)\)$/.exec(query) ?? [];
        return [selector, [label]];
      });
    expect(charts).to.have.length.above(30);
    await expectData([...charts, ...variables]);
  });

  it('has every metric that alerts.yaml reads', async () => {
    const names = rules.flatMap(({ expr }) => findAll(expr, /\b(quorate|process)_\w+/g));
    await expectData(names.map((name) => [name, []]));
  });
});
