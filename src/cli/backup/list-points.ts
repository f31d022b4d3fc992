/** Implements `quorate backup list --points`. */
import { describeRestorableRanges, findTimeMs } from '../../backup/points/choose-point.js';
import { surveyPoints, type SurveyedPoint } from '../../backup/points/survey.js';
import type { BackupRepository } from '../../backup/format/repository.js';
import { shellQuote } from '../../config/shell-quote.js';
import {
  ExitCode,
  formatBytes,
  formatCount,
  printJson,
  UsageError,
  type OutputFormat,
} from '../output.js';

/** One point in the JSON output. The figures are null if the point's header cannot be read. */
interface PointSummary {
  readonly point: number;
  readonly time: string | null;
  readonly written: number | null;
  readonly deleted: number | null;
  readonly keys: number | null;
  /** The difference in `keys` from the previous point. */
  readonly keysChange: number | null;
  readonly fileBytes: number | null;
  readonly state: 'ok' | 'suspect' | 'no-backup' | 'damaged';
  /** The backup that has the same cut. */
  readonly backup: string | null;
  readonly damage: string | null;
}

export async function listPoints(
  repository: BackupRepository,
  output: OutputFormat,
): Promise<void> {
  const points = await surveyPoints(repository);
  const { name } = repository.store;
  if (points.length === 0)
    throw new UsageError(
      `${name} has no restore points: take them with quorate backup run ${shellQuote(name)} --point-every 10s`,
    );
  const rows = points.map((point, n) => summarizePoint(point, points[n - 1]));
  const damages = new Set(points.flatMap(({ damage }) => damage ?? []));
  if (damages.size > 0) process.exitCode = ExitCode.unhealthy;
  if (output === 'json') {
    printJson(rows);
    return;
  }
  const head = [
    'point',
    'time',
    'written',
    'deleted',
    'keys',
    'change',
    'files',
    'state',
    'backup',
  ];
  console.log(alignColumns([head, ...rows.map(formatRow)]));
  for (const line of [...damages, describeRestorableRanges(points)]) console.error(line);
}

function summarizePoint(point: SurveyedPoint, previous: SurveyedPoint | undefined): PointSummary {
  const { number, header, base, damage } = point;
  const timeMs = findTimeMs(point);
  return {
    point: number,
    time: timeMs === undefined ? null : new Date(timeMs).toISOString(),
    written: header?.written ?? null,
    deleted: header?.deleted ?? null,
    keys: header?.keys ?? null,
    keysChange: header && previous?.header ? header.keys - previous.header.keys : null,
    fileBytes: header?.packBytes ?? null,
    state: describeState(point),
    backup: base?.number === number ? base.name : null,
    damage: damage ?? null,
  };
}

function describeState({ base, damage, isSuspect }: SurveyedPoint): PointSummary['state'] {
  if (base !== undefined) return isSuspect ? 'suspect' : 'ok';
  return damage === undefined ? 'no-backup' : 'damaged';
}

function formatRow(row: PointSummary): readonly string[] {
  const counts = [row.written, row.deleted, row.keys, row.keysChange];
  return [
    String(row.point),
    row.time ?? '-',
    ...counts.map((count) => (count === null ? '-' : formatCount(count))),
    row.fileBytes === null ? '-' : formatBytes(row.fileBytes),
    row.state,
    row.backup ?? '',
  ];
}

/** Formats a table without `formatTable`, whose time grows quadratically with the number of rows. */
function alignColumns(rows: readonly (readonly string[])[]): string {
  const widths: number[] = [];
  for (const row of rows)
    for (const [n, cell] of row.entries()) widths[n] = Math.max(widths[n] ?? 0, cell.length);
  const alignRow = (row: readonly string[]): string =>
    row.map((cell, n) => cell.padEnd(widths[n] ?? 0)).join('   ');
  return rows.map((row) => ` ${alignRow(row).trimEnd()}`).join('\n');
}
