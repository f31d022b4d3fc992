/**
 * Counts the live bytes of each segment: the size of its frames that hold needed entries. A segment without
 * live bytes can be deleted, because the next one starts with a checkpoint of all other state.
 */
export class SegmentUse {
  private readonly bytesOf = new Map<number, number>();
  private total = 0;

  /** The total live bytes of all segments. */
  get bytes(): number {
    return this.total;
  }

  /** Returns the live bytes of one segment. */
  of(segment: number): number {
    return this.bytesOf.get(segment) ?? 0;
  }

  add(segment: number, bytes: number): void {
    this.change(segment, bytes);
  }

  release(segment: number, bytes: number): void {
    this.change(segment, -bytes);
  }

  private change(segment: number, bytes: number): void {
    const left = this.of(segment) + bytes;
    if (left < 0) throw new RangeError(`segment ${segment} released more often than used`);
    if (left === 0) this.bytesOf.delete(segment);
    else this.bytesOf.set(segment, left);
    this.total += bytes;
  }
}
