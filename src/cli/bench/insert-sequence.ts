/** Allocates record numbers for inserts, and tracks up to which number the records may be read. */
export class InsertSequence {
  /** Every insert with a lower record number has succeeded or failed. */
  acknowledged: number;
  private nextRecord: number;
  /** Holds the inserts above `acknowledged` that have ended, whether or not they failed. */
  private readonly finished = new Set<number>();
  private readonly failures = new Set<number>();

  constructor(records: number) {
    this.acknowledged = records;
    this.nextRecord = records;
  }

  begin(): number {
    return this.nextRecord++;
  }

  /** Marks an insert as finished. If `written` is false, the record may or may not exist. */
  end(record: number, written: boolean): void {
    if (!written) this.failures.add(record);
    this.finished.add(record);
    while (this.finished.delete(this.acknowledged)) this.acknowledged += 1;
  }

  hasFailed(record: number): boolean {
    return this.failures.has(record);
  }
}
