/** A line chart over time, drawn by uPlot, with a table that serves as its legend. */
import type { JSX } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import uPlot from 'uplot';
import { useWidth } from '../state/browser.js';
import { useDashboard } from '../state/context.js';
import { formatIfKnown } from '../text/format.js';
import { Card } from './card.js';
import { Table, type Column } from './table.js';

export interface Line {
  readonly name: string;
  readonly values: readonly (number | null)[];
}

interface TimeChartProps {
  readonly title: string;
  readonly unit: string;
  readonly timesMs: readonly number[];
  /** The first line is solid and the second is dashed, so that they differ without colour. */
  readonly lines: readonly Line[];
  readonly format: (value: number) => string;
}

const height = 160;
const timeFormat = { hour: '2-digit', minute: '2-digit', hourCycle: 'h23' } as const;
const minutes = new Intl.DateTimeFormat('en', timeFormat);
const seconds = new Intl.DateTimeFormat('en', { ...timeFormat, second: '2-digit' });

/** Resolves a design token for the canvas, which does not understand CSS variables. */
function resolveColour(element: HTMLElement, token: string): string {
  element.style.color = `var(${token})`;
  return getComputedStyle(element).color;
}

function buildOptions(
  element: HTMLElement,
  { lines, format }: TimeChartProps,
): Omit<uPlot.Options, 'width'> {
  const axis = {
    stroke: resolveColour(element, '--muted'),
    font: `11px ${getComputedStyle(element).fontFamily}`,
    ticks: { show: false },
  };
  return {
    height,
    ms: 1,
    padding: [8, 20, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, sync: { key: 'charts' } },
    scales: { y: { range: (_plot, _min, max) => [0, max > 0 ? max * 1.1 : 1] } },
    axes: [
      {
        ...axis,
        size: 28,
        space: 80,
        grid: { show: false },
        values: (_plot, times, _axis, _space, stepMs) =>
          times.map((time) => (stepMs < 60_000 ? seconds : minutes).format(time)),
      },
      {
        ...axis,
        size: 62,
        grid: { stroke: resolveColour(element, '--line'), width: 1 },
        values: (_plot, values) => values.map(format),
      },
    ],
    series: [
      {},
      ...lines.map((_line, at): uPlot.Series => {
        const stroke = resolveColour(element, `--series-${at + 1}`);
        const look =
          at === 0
            ? { fill: stroke.replace(')', ', 0.08)') }
            : { dash: [4 * devicePixelRatio, 3 * devicePixelRatio] };
        return {
          stroke,
          width: 1.5,
          points: { show: false, filter: findIsolatedPoints, size: 4, fill: stroke },
          ...look,
        };
      }),
    ],
  };
}

/** Returns the samples that have a gap on both sides. No line reaches them, so they get a dot. */
function findIsolatedPoints(plot: uPlot, series: number): number[] {
  const values = Array.from(plot.data[series] ?? []);
  const isKnown = (at: number): boolean => typeof values[at] === 'number';
  return [...values.keys()].filter((at) => isKnown(at) && !isKnown(at - 1) && !isKnown(at + 1));
}

export function TimeChart(props: TimeChartProps): JSX.Element {
  const { title, unit, timesMs, lines, format } = props;
  const { theme } = useDashboard();
  const element = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  const width = useWidth(element);
  const [pointed, setPointed] = useState<number | undefined>(undefined);
  const columnsOfSamples = [
    [...timesMs],
    ...lines.map(({ values }) => [...values]),
  ] as uPlot.AlignedData;
  useEffect(() => {
    if (element.current === null || width === 0) return undefined;
    const hooks = { setCursor: [({ cursor }: uPlot) => setPointed(cursor.idx ?? undefined)] };
    const options = { ...buildOptions(element.current, props), width, hooks };
    const created = new uPlot(options, columnsOfSamples, element.current);
    plot.current = created;
    return () => created.destroy();
  }, [width, theme]);
  useEffect(() => plot.current?.setData(columnsOfSamples), [timesMs]);
  const pointedTime = timesMs[pointed ?? -1];
  const renderExtreme = (pick: typeof Math.max) => (line: Line) => {
    const known = line.values.filter((value) => value !== null);
    return formatIfKnown(known.length === 0 ? null : pick(...known), format);
  };
  const renderName = (line: Line): JSX.Element => (
    <span class="row">
      <i class={`line-sample series-${lines.indexOf(line) + 1}`} />
      {line.name}
    </span>
  );
  const columns: readonly Column<Line>[] = [
    ['Series', renderName],
    [
      pointedTime === undefined ? 'Latest' : seconds.format(pointedTime),
      ({ values }) => formatIfKnown(values.at(pointed ?? -1), format),
      'number',
    ],
    ['Lowest', renderExtreme(Math.min), 'number'],
    ['Highest', renderExtreme(Math.max), 'number'],
  ];
  const isEmpty = lines.every(({ values }) => values.every((value) => value === null));
  return (
    <Card title={title} remark={unit}>
      <div class="chart">
        <div
          ref={element}
          role="img"
          aria-label={`Chart of ${title}. Its figures follow in a table.`}
        />
        {isEmpty && <p class="muted small">Nothing measured in this period</p>}
      </div>
      <Table label={title} columns={columns} rows={lines} identify={({ name }) => name} />
    </Card>
  );
}
