/**
 * Names the marker files for restore points that have failed a check. Like the other markers of a
 * repository, they are in `backups/`, and are in effect only while they are empty.
 *
 * Example: `points-361-720.mismatched` says that the changes in points 361 to 720 are wrong.
 */
export interface PointMarker {
  readonly first: number;
  readonly last: number;
  /**
   * Points are 'damaged' if one of their files cannot be read, and 'mismatched' if their files are
   * intact, but do not lead from one backup to the next, or to the key counts and checksums that they record.
   */
  readonly kind: 'damaged' | 'mismatched';
}

export function formatPointMarker({ first, last, kind }: PointMarker): string {
  return `points-${first}-${last}.${kind}`;
}

export function parsePointMarker(file: string): PointMarker | undefined {
  const [, first, last, kind] = /^points-(\d+)-(\d+)\.(\w+)$/.exec(file) ?? [];
  if (kind !== 'damaged' && kind !== 'mismatched') return undefined;
  return { first: Number(first), last: Number(last), kind };
}

/** Returns why the changes of a point must not be applied, or undefined if no marker covers it. */
export function describeMarkedPoint(
  markers: readonly PointMarker[],
  number: number,
): string | undefined {
  const marker = markers.find(({ first, last }) => first <= number && number <= last);
  if (marker === undefined) return undefined;
  return marker.kind === 'damaged'
    ? `a file of point ${number} has failed a check`
    : `points ${marker.first} to ${marker.last} do not match the backup that follows them, or their own key counts or checksums`;
}
