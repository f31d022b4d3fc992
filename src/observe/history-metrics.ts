/** Defines the metrics of the watch history on disk. */
import type { MetricFamily } from './metric-family.js';

/** Describes the history that all replicas of a node keep for one rule of `--watch-retain`. */
interface RuleSample {
  readonly name: string;
  readonly bytes: number;
  readonly bytesMax: number;
  /** The rule's oldest record has this age. It is 0 if there is no record. */
  readonly ageMs: number;
}

export interface StoredHistorySample {
  readonly rules: readonly RuleSample[];
  readonly isDiskLow: boolean;
  readonly writtenBytes: number;
  readonly copiedBytes: number;
  readonly reads: number;
  readonly damagedRecords: number;
}

export const emptyHistorySample: StoredHistorySample = {
  rules: [],
  isDiskLow: false,
  writtenBytes: 0,
  copiedBytes: 0,
  reads: 0,
  damagedRecords: 0,
};

export function listHistoryMetrics(
  readSample: () => StoredHistorySample,
): Readonly<Record<'gauges' | 'counters', readonly MetricFamily[]>> {
  const perRule = (
    name: string,
    help: string,
    get: (rule: RuleSample) => number,
  ): MetricFamily => ({
    name: `watch_retained_${name}`,
    help,
    labels: ['prefix'],
    read: (add) => {
      for (const rule of readSample().rules) add({ prefix: rule.name }, get(rule));
    },
  });
  const perNode = (
    name: string,
    help: string,
    field: Exclude<keyof StoredHistorySample, 'rules'>,
  ): MetricFamily => ({
    name: `watch_retained_${name}`,
    help,
    read: (add) => {
      add({}, Number(readSample()[field]));
    },
  });
  return {
    gauges: [
      perRule(
        'bytes',
        'Uncompressed size of the watch history on disk, for each rule of --watch-retain',
        ({ bytes }) => bytes,
      ),
      perRule(
        'limit_bytes',
        'Size limit of each rule of --watch-retain',
        ({ bytesMax }) => bytesMax,
      ),
      perRule(
        'seconds',
        "Age of a rule's oldest change on disk; at the size limit, this is how long a watch can stay away",
        ({ ageMs }) => ageMs / 1000,
      ),
      perNode(
        'suspended',
        '1 while the node has suspended a rule of its watch history because disk space is low, otherwise 0',
        'isDiskLow',
      ),
    ],
    counters: [
      perNode('written_bytes_total', 'Bytes added to the watch history on disk', 'writtenBytes'),
      perNode(
        'copied_bytes_total',
        'Bytes of events that were copied from the watch history of other replicas',
        'copiedBytes',
      ),
      perNode('reads_total', 'Pages read from the watch history on disk', 'reads'),
      perNode(
        'damaged_records_total',
        'Records of the watch history on disk that were found damaged or missing',
        'damagedRecords',
      ),
    ],
  };
}
