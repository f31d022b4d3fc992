/** A pause in a leader's log. Commands wait in their order until it ends: to their callers the log is just slower. */
export class WriteBarrier {
  /** Resolves when all that is in the log is applied here; with false when the hold ends before. */
  readonly applied: Promise<boolean>;
  private settle: (isApplied: boolean) => void = () => undefined;
  private readonly deferred: (() => void)[] = [];
  private bytes = 0;
  private readonly bytesMax: number;
  private readonly onEnd: () => void;
  private hasEnded = false;

  /** `bytesMax`: of the commands that wait. */
  constructor(bytesMax: number, onEnd: () => void) {
    this.bytesMax = bytesMax;
    this.onEnd = onEnd;
    this.applied = new Promise((resolve) => {
      this.settle = resolve;
    });
  }

  /** No command was appended by this leader since the hold began. */
  get isActive(): boolean {
    return !this.hasEnded;
  }

  get length(): number {
    return this.deferred.length;
  }

  /** Calls `run` at the end. False: too much is waiting. */
  defer(run: () => void, bytes: number): boolean {
    if (this.bytes > 0 && this.bytes + bytes > this.bytesMax) return false;
    this.bytes += bytes;
    this.deferred.push(run);
    return true;
  }

  markApplied(): void {
    this.settle(true);
  }

  end(): void {
    if (this.hasEnded) return;
    this.hasEnded = true;
    this.settle(false);
    this.onEnd();
    for (const run of this.deferred.splice(0)) run();
  }
}
