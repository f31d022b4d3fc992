/**
 * Raises a connection's limit of concurrent streams as it opens watches. A watch stays open for long,
 * so without this, a client with many watches would have no stream left for its other calls.
 */
import { keyWatchersMax } from '../../watch/watch-service.js';

/** The limit grows in steps of this many streams, because each step costs a SETTINGS frame. */
const stepStreams = 256;

export class WatchAllowance {
  private open = 0;
  private granted = 0;
  private readonly onGranted: (extraStreams: number) => void;

  constructor(onGranted: (extraStreams: number) => void) {
    this.onGranted = onGranted;
  }

  onWatchOpened(): void {
    if (++this.open <= this.granted || this.granted >= keyWatchersMax) return;
    this.granted += stepStreams;
    this.onGranted(this.granted);
  }

  onWatchClosed(): void {
    this.open--;
  }
}
