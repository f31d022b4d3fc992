/** Shows the state of `--follow` on standard error, and waits for the user's request to finish. */

/** The time between status updates. It is longer for a log, where each update adds a line. */
const statusIntervalsMs = { terminal: 200, log: 2000 };

export class UserConsole {
  private readonly isTerminal = process.stderr.isTTY;
  private statusShownAtMs = 0;
  private onRequest: (() => void) | undefined;
  private readonly handleRequest = (): void => this.onRequest?.();

  /** Standard input is consumed from the start, so that pressing Enter before the prompt has no effect. */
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

  /** Prints `prompt` followed by instructions, and waits until the user presses Enter or sends SIGUSR2. */
  waitForRequest(prompt: string): Promise<void> {
    this.print(`${prompt} press Enter, or run kill -USR2 ${process.pid}`);
    return new Promise((resolve) => (this.onRequest = resolve));
  }

  close(): void {
    this.clearStatus();
    process.stdin.destroy();
  }
}
