/**
 * The trace of a run. It is always hashed, to check determinism, and is built as text only when
 * requested.
 */
export class Trace {
  private high = 0x811c9dc5;
  private low = 0x1b873593;
  private readonly lines: string[] = [];
  private readonly now: () => number;
  private readonly keep: number;
  private readonly print: ((line: string) => void) | undefined;

  /** `keep` is the number of most recent lines to keep. `print` receives each line immediately. */
  constructor(now: () => number, keep: number, print?: (line: string) => void) {
    this.now = now;
    this.keep = keep;
    this.print = print;
  }

  /** True if trace lines are kept or printed. Check this before building text. */
  get isRead(): boolean {
    return this.keep > 0;
  }

  /** Mixes a number into the trace hash. */
  mix(value: number): void {
    this.high = Math.imul(this.high ^ (value | 0), 0x01000193);
    this.low = Math.imul(this.low + (value | 0) + (this.high >>> 15), 0x85ebca6b) ^ this.high;
  }

  line(text: string): void {
    if (!this.isRead) return;
    const line = `${this.now().toFixed(2).padStart(10)} ${text}`;
    this.print?.(line);
    this.lines.push(line);
    if (this.lines.length > 2 * this.keep) this.lines.splice(0, this.lines.length - this.keep);
  }

  get last(): readonly string[] {
    return this.lines.slice(-this.keep);
  }

  /** The trace hash as 16 hexadecimal digits. */
  get hash(): string {
    const part = (value: number): string => (value >>> 0).toString(16).padStart(8, '0');
    return part(this.high) + part(this.low);
  }
}
