/** The Charts page: rates, errors and latencies of the last 15 minutes. */
import type { JSX } from 'preact';
import { useMemo, useState } from 'preact/hooks';
import type { Charts, ChartSeries } from '../../protocol.js';
import { Options, type Choice } from '../components/fields.js';
import { PageHeader } from '../components/page-header.js';
import { Empty, Loaded, Notice } from '../components/status.js';
import { TimeChart, type Line } from '../components/time-chart.js';
import { useDashboard } from '../state/context.js';
import { usePolling } from '../state/polling.js';
import { escapeText } from '../text/escape.js';
import { countNoun, formatLatency, formatRate } from '../text/format.js';

export const chartsIntervalMs = 5000;
const missingNodesShownMax = 3;

export function ChartsPage(): JSX.Element {
  const { overview } = useDashboard();
  const [query, setQuery] = useState('');
  const polled = usePolling('api/charts', chartsIntervalMs, query);
  const choices = overview.nodes.map(({ id }): Choice => [`?node=${id}`, `Node ${id}`]);
  return (
    <>
      <PageHeader title="Charts" summary="Up to 15 minutes of history, in steps of 5 seconds.">
        <select
          aria-label="Nodes to include"
          value={query}
          onChange={(event) => setQuery(event.currentTarget.value)}
        >
          <Options choices={[['', 'All nodes'], ...choices]} />
        </select>
      </PageHeader>
      <Loaded polled={polled}>
        {(charts) => (
          <>
            {charts.missing.length > 0 && (
              <Notice
                tone="warn"
                title={`No current samples from ${countNoun(charts.missing.length, 'node')}.`}
              >
                {charts.missing.slice(0, missingNodesShownMax).map(({ node, reason }) => (
                  <p key={node}>
                    Node {node}: {escapeText(reason)}
                  </p>
                ))}
              </Notice>
            )}
            <ChartGrid {...charts} />
          </>
        )}
      </Loaded>
    </>
  );
}

function ChartGrid({ timesMs: allTimesMs, grpc, redis, fsync }: Charts): JSX.Element {
  // The charts begin at the first sample, so that those of a young cluster fill their width.
  const first = grpc.perSecond.findIndex((rate) => rate !== null);
  const timesMs = useMemo(() => allTimesMs.slice(first), [allTimesMs]);
  if (timesMs.length < 2)
    return (
      <div class="card">
        <Empty icon="charts" title="Collecting samples">
          Nodes keep their history in memory. The charts appear 10 seconds after a start.
        </Empty>
      </div>
    );
  const byProtocol = (figure: keyof ChartSeries): readonly Line[] => [
    { name: 'gRPC', values: grpc[figure].slice(first) },
    { name: 'Redis', values: redis[figure].slice(first) },
  ];
  const byPercentile = ({ p50Ms, p99Ms }: ChartSeries): readonly Line[] => [
    { name: 'p99', values: p99Ms.slice(first) },
    { name: 'p50', values: p50Ms.slice(first) },
  ];
  const rate = { timesMs, unit: 'per second', format: formatRate };
  const latency = { timesMs, unit: 'percentiles', format: formatLatency };
  return (
    <div class="columns charts">
      <TimeChart {...rate} title="Requests" lines={byProtocol('perSecond')} />
      <TimeChart {...rate} title="Errors" lines={byProtocol('errorsPerSecond')} />
      <TimeChart {...latency} title="gRPC latency" lines={byPercentile(grpc)} />
      <TimeChart {...latency} title="Redis latency" lines={byPercentile(redis)} />
      <TimeChart
        {...rate}
        title="Log syncs"
        lines={[{ name: 'fsync', values: fsync.perSecond.slice(first) }]}
      />
      <TimeChart {...latency} title="Log sync latency" lines={byPercentile(fsync)} />
    </div>
  );
}
