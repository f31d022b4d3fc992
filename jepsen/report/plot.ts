/** Plots a run as SVG: latency, throughput, and the periods in which each fault was active. */
import type { FaultSpan, Operation, OperationStatus } from '../../src/testing/history/history.js';

export interface PlotInput {
  readonly title: string;
  readonly operations: readonly Operation[];
  readonly faults: readonly FaultSpan[];
}

const svgWidthPx = 1200;
const leftMarginPx = 70;
const plotWidthPx = svgWidthPx - leftMarginPx - 20;
/** The vertical position and height of a panel, in pixels. */
interface PanelLayout {
  readonly top: number;
  readonly height: number;
}
const latencyPanelLayout: PanelLayout = { top: 50, height: 260 };
const throughputPanelLayout: PanelLayout = { top: 350, height: 180 };
const faultRowsTopPx = 555;
const faultBarHeightPx = 16;
const timeBucketCount = 240;

const coloursByStatus: Record<OperationStatus, string> = {
  ok: '#4c9f70',
  fail: '#e0a030',
  info: '#c0392b',
};
const percentileCurves = [
  { share: 0.5, name: 'p50', colour: '#1f4e79' },
  { share: 0.99, name: 'p99', colour: '#7aa6d6' },
  { share: 1, name: 'max', colour: '#c9b8d8' },
] as const;
const faultColours = ['#d7263d', '#f46036', '#2e294e', '#1b998b', '#6a4c93', '#8a5a00'];

/** Aggregates the operations that returned within one time interval. */
interface TimeBucket {
  /** Latencies of successful operations in milliseconds, ascending. */
  readonly tookMs: number[];
  readonly counts: Record<OperationStatus, number>;
}

export function renderPlotSvg({ title, operations, faults }: PlotInput): string {
  const ends = [...operations.map((one) => one.returnNs), ...faults.map(({ toNs }) => toNs)];
  const endNs = Math.max(
    1e9,
    ends.reduce((a, b) => Math.max(a, b), 0),
  );
  const buckets = groupIntoBuckets(operations, endNs);
  const xOf = (ns: number): number => leftMarginPx + (ns / endNs) * plotWidthPx;
  const nemeses = [...new Set(faults.map(({ nemesis }) => nemesis))];
  const height = faultRowsTopPx + nemeses.length * (faultBarHeightPx + 4) + 40;
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" width="${svgWidthPx}" height="${height}" ` +
      `viewBox="0 0 ${svgWidthPx} ${height}" font-family="sans-serif" font-size="12">`,
    '<rect width="100%" height="100%" fill="white"/>',
    drawText(leftMarginPx, 24, title, 'font-size="16"'),
    ...drawFaults(faults, nemeses, xOf),
    ...drawLatencyPanel(buckets),
    ...drawThroughputPanel(buckets, endNs),
    ...drawTimeAxis(endNs, xOf, height - 12),
    '</svg>',
    '',
  ].join('\n');
}

function groupIntoBuckets(operations: readonly Operation[], endNs: number): readonly TimeBucket[] {
  const buckets = Array.from({ length: timeBucketCount }, (): TimeBucket => {
    return { tookMs: [], counts: { ok: 0, fail: 0, info: 0 } };
  });
  for (const { callNs, returnNs, status } of operations) {
    const bucket =
      buckets[Math.min(timeBucketCount - 1, Math.floor((returnNs / endNs) * timeBucketCount))];
    if (bucket === undefined) continue;
    bucket.counts[status]++;
    if (status === 'ok') bucket.tookMs.push((returnNs - callNs) / 1e6);
  }
  for (const { tookMs } of buckets) tookMs.sort((a, b) => a - b);
  return buckets;
}

const computeBucketX = (n: number): number =>
  leftMarginPx + ((n + 0.5) / timeBucketCount) * plotWidthPx;

/** Draws latency percentiles on a logarithmic scale from 0.1 ms to 100 s. */
function drawLatencyPanel(buckets: readonly TimeBucket[]): string[] {
  const decades = 6;
  const yOf = (ms: number): number => {
    const share = (Math.log10(Math.max(0.1, Math.min(1e5, ms))) + 1) / decades;
    return latencyPanelLayout.top + latencyPanelLayout.height * (1 - share);
  };
  const grid = [0.1, 1, 10, 100, 1000, 10_000, 100_000].flatMap((ms) => [
    drawGridLine(yOf(ms)),
    drawText(
      leftMarginPx - 6,
      yOf(ms) + 4,
      ms < 1000 ? `${ms} ms` : `${ms / 1000} s`,
      'text-anchor="end"',
    ),
  ]);
  const curves = percentileCurves.map(({ share, name, colour }, n) => {
    const points = buckets.flatMap(({ tookMs }, at) => {
      const took = tookMs[Math.min(tookMs.length - 1, Math.floor(share * tookMs.length))];
      return took === undefined ? [] : [`${computeBucketX(at).toFixed(1)},${yOf(took).toFixed(1)}`];
    });
    const label = drawText(svgWidthPx - 130 + n * 40, 24, name, `fill="${colour}"`);
    return `<polyline fill="none" stroke="${colour}" points="${points.join(' ')}"/>${label}`;
  });
  return [...grid, ...curves];
}

/** Draws operations per second, stacked by status. */
function drawThroughputPanel(buckets: readonly TimeBucket[], endNs: number): string[] {
  const seconds = endNs / 1e9 / timeBucketCount;
  const rates = buckets.map(({ counts }) => (counts.ok + counts.fail + counts.info) / seconds);
  const most = Math.max(1, ...rates);
  const { top, height } = throughputPanelLayout;
  const bars = buckets.flatMap(({ counts }, n) => {
    let below = 0;
    return (['ok', 'fail', 'info'] as const).map((status) => {
      const size = (counts[status] / seconds / most) * height;
      below += size;
      const x = (computeBucketX(n) - plotWidthPx / timeBucketCount / 2).toFixed(1);
      const y = (top + height - below).toFixed(1);
      const w = (plotWidthPx / timeBucketCount).toFixed(1);
      return `<rect x="${x}" y="${y}" width="${w}" height="${size.toFixed(1)}" fill="${coloursByStatus[status]}"/>`;
    });
  });
  const legend = (['ok', 'fail', 'info'] as const).map((status, n) =>
    drawText(svgWidthPx - 130 + n * 40, top - 8, status, `fill="${coloursByStatus[status]}"`),
  );
  return [
    ...bars,
    ...legend,
    drawGridLine(top + height),
    drawText(leftMarginPx - 6, top + 10, `${Math.round(most)}/s`, 'text-anchor="end"'),
    drawText(leftMarginPx - 6, top + height + 4, '0', 'text-anchor="end"'),
  ];
}

/**
 * Draws a bar for each fault, and shades its period in both panels. A hollow bar marks a fault
 * without effect.
 */
function drawFaults(
  faults: readonly FaultSpan[],
  nemeses: readonly string[],
  xOf: (ns: number) => number,
): string[] {
  const shapes = faults.map(({ nemesis, what, target, fromNs, toNs, hadEffect }) => {
    const row = nemeses.indexOf(nemesis);
    const colour = faultColours[row % faultColours.length] ?? 'grey';
    const place = `x="${xOf(fromNs).toFixed(1)}" width="${Math.max(1, xOf(toNs) - xOf(fromNs)).toFixed(1)}"`;
    const y = faultRowsTopPx + row * (faultBarHeightPx + 4);
    const fill = hadEffect ? `fill="${colour}"` : `fill="none" stroke="${colour}"`;
    const shade = `y="${latencyPanelLayout.top}" height="${throughputPanelLayout.top + throughputPanelLayout.height - latencyPanelLayout.top}"`;
    return (
      `<rect ${place} ${shade} fill="${colour}" opacity="0.12"/>` +
      `<rect ${place} y="${y}" height="${faultBarHeightPx}" ${fill}>` +
      `<title>${escapeXml(`${what} ${target}`)}</title></rect>`
    );
  });
  const names = nemeses.map((name, row) =>
    drawText(
      leftMarginPx - 6,
      faultRowsTopPx + row * (faultBarHeightPx + 4) + 12,
      name,
      'text-anchor="end"',
    ),
  );
  return [...shapes, ...names];
}

function drawTimeAxis(endNs: number, xOf: (ns: number) => number, y: number): string[] {
  const seconds = endNs / 1e9;
  const step = [1, 2, 5, 10, 20, 30, 60, 120, 300, 600].find((one) => seconds / one <= 12) ?? 1800;
  const marks = Array.from({ length: Math.floor(seconds / step) + 1 }, (_, n) => n * step);
  return marks.map((mark) => drawText(xOf(mark * 1e9), y, `${mark} s`, 'text-anchor="middle"'));
}

function drawGridLine(y: number): string {
  const at = y.toFixed(1);
  return `<line x1="${leftMarginPx}" x2="${leftMarginPx + plotWidthPx}" y1="${at}" y2="${at}" stroke="#ddd"/>`;
}

function drawText(x: number, y: number, content: string, attributes = ''): string {
  return `<text x="${x.toFixed(1)}" y="${y.toFixed(1)}" ${attributes}>${escapeXml(content)}</text>`;
}

function escapeXml(content: string): string {
  return content.replaceAll('&', '&amp;').replaceAll('<', '&lt;').replaceAll('"', '&quot;');
}
