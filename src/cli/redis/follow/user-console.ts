/** Shows the state of `--follow` on standard error, and waits for the user's request to finish. */

/** A terminal has one status line, which is redrawn. A log gets a new line each time, so it gets fewer. */
const statusIntervalsMs = { terminal: 200, log: 2000 };

export class UserConsole {
  private readonly isTerminal = process.stderr.isTTY;
  private statusShownAtMs = 0;
  private onRequest: (() => void) | undefined;
  private readonly handleRequest = (): void => this.onRequest?.();

  /** Input is read from the start, so that a key that was pressed earlier cannot end the import later. */
  constructor() {
    process.on('SIGUSR2', this.handleRequest);
    process.stdin.on('data', this.handleRequest);
    // Standard input cannot be read under nohup, and then only the signal works.
    process.stdin.on('error', () => undefined);
  }

  print(line: string): void {
    this.clearStatus();
    console.error(line);
  }

  showStatus(status: string): void {
    const intervalMs = statusIntervalsMs[this.isTerminal ? 'terminal' : 'log'];
    if (Date.now() - this.statusShownAtMs < intervalMs) return;
    this.clearStatus();
    this.statusShownAtMs = Date.now();
    process.stderr.write(this.isTerminal ? status : `${status}\n`);
  }

  clearStatus(): void {
    this.statusShownAtMs = 0;
    if (this.isTerminal) process.stderr.write('\r\x1b[K');
  }

  /** Prints the start of a sentence, completes it with the ways to answer, and waits for one of them. */
  waitForRequest(prompt: string): Promise<void> {
    this.print(`${prompt} press Enter, or run kill -USR2 ${process.pid}`);
    return new Promise((resolve) => (this.onRequest = resolve));
  }

  close(): void {
    this.clearStatus();
    process.stdin.destroy();
  }
}
