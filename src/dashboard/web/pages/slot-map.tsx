/**
 * The map of all hash slots, as 128 rows of 128 cells. A canvas holds the cells, and an SVG above it
 * holds what changes with the pointer, so that hovering and selecting repaint no cell.
 */
import type { JSX, TargetedPointerEvent } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import { slotCount } from '../../../slots/slot.js';
import type { SlotSpan } from '../../../slots/slot-spans.js';
import type { Slots } from '../../protocol.js';
import { useWidth } from '../state/browser.js';
import { countNoun, formatBytes, formatCount, formatRate } from '../text/format.js';

export type Colouring = 'shard' | 'size' | 'load';

const side = 128;
/** A range gets a label if it is at least this many rows high. */
const labelledRowsMin = 7;
const griddedCellPixelsMin = 4;
/** The map of loads circles the busiest slots, because one cell is easy to miss. */
const circledSlotsMax = 5;
/** These colours are mid-tones, which suit both themes. */
const shardColours = [
  '#7c83ee',
  '#3fb5a8',
  '#e3a857',
  '#dd7f9f',
  '#5aa9e6',
  '#8fbb66',
  '#b088e0',
  '#e58b6b',
  '#8795ad',
];
/** The scales of sizes and loads, from the lowest to the highest. */
const heatColours = {
  size: ['30', '4d', '6a', '88', 'a5', 'c3', 'e1', 'ff'].map((opacity) => `#6c70f2${opacity}`),
  load: [
    '#6366f140',
    '#6366f173',
    '#6d5ff0a6',
    '#8655ead9',
    '#a849d4',
    '#d1429f',
    '#ee5060',
    '#fb7c1e',
  ],
};
const emptyColour = '#8b8f9b26';
const keySteps: Readonly<Record<string, number>> = {
  ArrowLeft: -1,
  ArrowRight: 1,
  ArrowUp: -side,
  ArrowDown: side,
};

export const pickShardColour = (shard: number): string =>
  shardColours[(shard - 1) % shardColours.length] ?? emptyColour;

/** An unused slot is grey. For loads, the square root keeps ordinary slots apart beside a hot one. */
function pickHeatColour(scale: keyof typeof heatColours, shareOfHottest: number): string {
  const level = scale === 'load' ? Math.sqrt(shareOfHottest) : shareOfHottest;
  return heatColours[scale][Math.ceil(level * heatColours[scale].length) - 1] ?? emptyColour;
}

const readHeat = (slots: Slots, colouring: Colouring): readonly number[] =>
  colouring === 'size' ? slots.bytes : slots.operationsPerSecond;

function paintCells(canvas: HTMLCanvasElement, slots: Slots, colouring: Colouring): void {
  const context = canvas.getContext('2d');
  if (context === null) return;
  const cell = canvas.width / side;
  context.globalAlpha = colouring === 'shard' ? 0.8 : 1;
  const heat = readHeat(slots, colouring);
  const hottest = Math.max(...heat);
  for (const [first, last, shard] of slots.owners)
    for (let slot = first; slot <= last; slot++) {
      context.fillStyle =
        colouring === 'shard'
          ? pickShardColour(shard)
          : pickHeatColour(colouring, (heat[slot] ?? 0) / hottest);
      context.fillRect((slot % side) * cell, Math.floor(slot / side) * cell, cell, cell);
    }
  if (cell < griddedCellPixelsMin) return;
  // The grid lines let the background shine through, whatever the theme.
  context.globalCompositeOperation = 'destination-out';
  context.fillStyle = '#0004';
  for (let line = cell - 1; line < canvas.width; line += cell) {
    context.fillRect(line, 0, 1, canvas.width);
    context.fillRect(0, line, canvas.width, 1);
  }
}

/** Returns the SVG path around a range of cells, which wraps from row to row like selected text. */
function outlineSpan({ first, last }: SlotSpan): string {
  const [left, top] = [first % side, Math.floor(first / side)];
  const [right, bottom] = [(last % side) + 1, Math.floor(last / side)];
  if (top === bottom) return `M${left} ${top}H${right}v1H${left}z`;
  return `M${left} ${top}H${side}V${bottom}H${right}v1H0V${top + 1}H${left}z`;
}

function describeSlot(slots: Slots, slot: number): string {
  const contains = ([first, last]: readonly number[]): boolean =>
    slot >= (first ?? 0) && slot <= (last ?? 0);
  const target = slots.moving.find(contains)?.[2];
  return [
    `Slot ${slot}`,
    `shard ${slots.owners.find(contains)?.[2] ?? 'none'}${target === undefined ? '' : `, moving to ${target}`}`,
    countNoun(slots.keys[slot] ?? 0, 'key'),
    formatBytes(slots.bytes[slot] ?? 0),
    formatRate(slots.operationsPerSecond[slot] ?? 0),
  ].join(' · ');
}

function findPointedSlot(event: TargetedPointerEvent<HTMLElement>): number {
  const { left, top, width } = event.currentTarget.getBoundingClientRect();
  const toCell = (offset: number): number =>
    Math.min(side - 1, Math.max(0, Math.floor((offset / width) * side)));
  return toCell(event.clientY - top) * side + toCell(event.clientX - left);
}

interface SlotMapProps {
  readonly slots: Slots;
  readonly colouring: Colouring;
  readonly selection: readonly SlotSpan[];
  readonly onSelect: (span: SlotSpan | undefined) => void;
}

export function SlotMap({ slots, colouring, selection, onSelect }: SlotMapProps): JSX.Element {
  const [cursor, setCursor] = useState<number | undefined>(undefined);
  const anchor = useRef(0);
  const selectUpTo = (slot: number): void =>
    onSelect({ first: Math.min(anchor.current, slot), last: Math.max(anchor.current, slot) });
  const onPointerDown = (event: TargetedPointerEvent<HTMLElement>): void => {
    if (event.button !== 0) return;
    event.currentTarget.setPointerCapture(event.pointerId);
    if (!event.shiftKey) anchor.current = findPointedSlot(event);
    onPointerMove(event);
  };
  const onPointerMove = (event: TargetedPointerEvent<HTMLElement>): void => {
    setCursor(findPointedSlot(event));
    if (event.currentTarget.hasPointerCapture(event.pointerId)) selectUpTo(findPointedSlot(event));
  };
  const onKeyDown = (event: KeyboardEvent): void => {
    if (event.key === 'Escape') onSelect(undefined);
    const step = event.key === ' ' ? 0 : keySteps[event.key];
    if (step === undefined) return;
    event.preventDefault();
    const next = Math.min(slotCount - 1, Math.max(0, (cursor ?? 0) + step));
    setCursor(next);
    if (!event.shiftKey) anchor.current = next;
    if (event.shiftKey || step === 0) selectUpTo(next);
  };
  return (
    <figure class="slot-figure">
      <div class="slot-axis" aria-hidden="true">
        {[0, 1, 2, 3, 4, 5, 6, 7].map((eighth) => (
          <span key={eighth}>{(eighth * slotCount) / 8}</span>
        ))}
      </div>
      <div
        class="slot-map"
        role="application"
        aria-label="Slot map. Arrow keys move, Shift and arrow keys select, Escape clears."
        tabIndex={0}
        onPointerDown={onPointerDown}
        onPointerMove={onPointerMove}
        onPointerLeave={() => setCursor(undefined)}
        onKeyDown={onKeyDown}
      >
        <Cells slots={slots} colouring={colouring} />
        <Overlay slots={slots} colouring={colouring} selection={selection} cursor={cursor} />
        {colouring === 'shard' && <ShardLabels owners={slots.owners} />}
      </div>
      <figcaption class="row spread muted">
        <span role="status">
          {cursor === undefined
            ? 'Drag, or use Shift and the arrow keys, to select.'
            : describeSlot(slots, cursor)}
        </span>
        <Legend slots={slots} colouring={colouring} />
      </figcaption>
    </figure>
  );
}

function Cells({ slots, colouring }: Pick<SlotMapProps, 'slots' | 'colouring'>): JSX.Element {
  const canvas = useRef<HTMLCanvasElement>(null);
  const width = useWidth(canvas);
  useEffect(() => {
    if (canvas.current === null || width === 0) return;
    // Cells of a whole number of pixels are all alike. Setting the size also clears the canvas.
    const pixels = side * Math.ceil((width * devicePixelRatio) / side);
    canvas.current.width = canvas.current.height = pixels;
    paintCells(canvas.current, slots, colouring);
  }, [slots, colouring, width]);
  return <canvas ref={canvas} aria-hidden="true" />;
}

function Overlay(
  props: Omit<SlotMapProps, 'onSelect'> & { readonly cursor: number | undefined },
): JSX.Element {
  const { slots, colouring, selection, cursor } = props;
  const circled = slots.hot.slice(0, circledSlotsMax).filter(({ slot }) => slot < slotCount);
  const selected = selection.map(outlineSpan).join('');
  return (
    <svg viewBox={`0 0 ${side} ${side}`} aria-hidden="true">
      <pattern
        id="hatching"
        width="2"
        height="2"
        patternUnits="userSpaceOnUse"
        patternTransform="rotate(45)"
      >
        <rect width="0.9" height="2" />
      </pattern>
      <path
        fill="url(#hatching)"
        d={slots.moving.map(([first, last]) => outlineSpan({ first, last })).join('')}
      />
      {colouring === 'load' &&
        circled.map(({ slot }) => (
          <circle key={slot} cx={(slot % side) + 0.5} cy={Math.floor(slot / side) + 0.5} r={1.6} />
        ))}
      {selected !== '' && <path class="veil" d={`M0 0H${side}V${side}H0z${selected}`} />}
      <path class="outline" d={selected} />
      {cursor !== undefined && (
        <path class="outline" d={outlineSpan({ first: cursor, last: cursor })} />
      )}
    </svg>
  );
}

function ShardLabels({ owners }: Pick<Slots, 'owners'>): JSX.Element {
  return (
    <>
      {owners
        .filter(([first, last]) => last - first + 1 >= labelledRowsMin * side)
        .map(([first, last, shard]) => (
          <span
            key={first}
            class="slot-label"
            style={{ top: `${(50 * (first + last)) / slotCount}%` }}
          >
            Shard {shard}
          </span>
        ))}
    </>
  );
}

function Legend({ slots, colouring }: Pick<SlotMapProps, 'slots' | 'colouring'>): JSX.Element {
  const moving = slots.moving.reduce((total, [first, last]) => total + last - first + 1, 0);
  const format = colouring === 'size' ? formatBytes : formatRate;
  return (
    <span class="row">
      {moving > 0 && (
        <>
          <i class="swatch hatched" /> {formatCount(moving)} migrating
        </>
      )}
      {colouring !== 'shard' && (
        <>
          <span>0</span>
          <i
            class="ramp"
            style={{ background: `linear-gradient(to right, ${heatColours[colouring].join()})` }}
          />
          {format(Math.max(...readHeat(slots, colouring)))}
        </>
      )}
    </span>
  );
}
