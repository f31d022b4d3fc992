/** The state of a simulated node as a renewal sees it. It survives restarts, like files. */
import type { StateFiles } from '../../../src/node/renewal/state-files.js';

export class SimStateFiles implements StateFiles {
  renewals = 0;
  private renewedMs = 0;
  private hasReplacedFiles = false;
  private readonly emptyEngine: () => void;

  constructor(emptyEngine: () => void) {
    this.emptyEngine = emptyEngine;
  }

  readRenewedMs(): number {
    return this.renewedMs;
  }

  findReplacedMs(): number | undefined {
    return this.hasReplacedFiles ? this.renewedMs : undefined;
  }

  measureBytes(): number {
    return 0;
  }

  setAside(nowMs: number): Promise<void> {
    this.renewals++;
    this.renewedMs = nowMs;
    this.hasReplacedFiles = true;
    this.emptyEngine();
    return Promise.resolve();
  }

  deleteReplaced(): Promise<void> {
    this.hasReplacedFiles = false;
    return Promise.resolve();
  }
}
