/**
 * Raises a connection's limit of concurrent streams as it opens watches and waits for locks. These calls
 * stay open for long, so they would otherwise leave no stream for other calls, such as the Unlock that
 * they wait for.
 */
import { lockWaitersMax } from '../../locks/queue-mirrors.js';
import { keyWatchersMax } from '../../watch/watch-service.js';
import { rpc } from '../../wire/rpc.js';

/** The limit grows in steps of this many streams, because each step costs a SETTINGS frame. */
const stepStreams = 256;

export function isLongLivedCall(path: string): boolean {
  return path === rpc.watch.path || path === rpc.lock.path || path === rpc.getLeader.path;
}

export class StreamAllowance {
  private open = 0;
  private granted = 0;
  private readonly onGranted: (extraStreams: number) => void;

  constructor(onGranted: (extraStreams: number) => void) {
    this.onGranted = onGranted;
  }

  /** Counts a long-lived call, and returns the function to call when it ends. */
  addCall(): () => void {
    if (++this.open > this.granted && this.granted < keyWatchersMax + lockWaitersMax) {
      this.granted += stepStreams;
      this.onGranted(this.granted);
    }
    return () => {
      this.open--;
    };
  }
}
