/** The CLIENT REPLY state of one connection, which decides whose replies are left out. */
export class ReplyMode {
  /** True if the reply of the current command is left out. */
  isMuted = false;
  private next: 'on' | 'off' | 'skip' = 'on';

  /** Called before each command of the connection, including one that is rejected. */
  beginCommand(): void {
    this.isMuted = this.next !== 'on';
    if (this.next === 'skip') this.next = 'on';
  }

  /** Changes the mode. Only a command that turns replies on is answered. */
  set(mode: 'on' | 'off' | 'skip'): void {
    if (mode !== 'skip' || this.next !== 'off') this.next = mode;
    this.isMuted = mode !== 'on';
  }
}
