/** Allocates record numbers for inserts, and tracks up to which number the records may be read. */
export class InsertSequence {
  /** Every insert with a lower record number has succeeded or failed. */
  acknowledged: number;
  private nextRecord: number;
  /** Holds the inserts above `acknowledged` that have ended, whether or not they failed. */
  private readonly finishedOutOfOrder = new Set<number>();
  private readonly failedRecords = new Set<number>();

  constructor(records: number) {
    this.acknowledged = records;
    this.nextRecord = records;
  }

  beginInsert(): number {
    return this.nextRecord++;
  }

  /** Marks an insert as finished. If `written` is false, the record may or may not exist. */
  finishInsert(record: number, written: boolean): void {
    if (!written) this.failedRecords.add(record);
    this.finishedOutOfOrder.add(record);
    while (this.finishedOutOfOrder.delete(this.acknowledged)) this.acknowledged += 1;
  }

  hasFailed(record: number): boolean {
    return this.failedRecords.has(record);
  }
}
