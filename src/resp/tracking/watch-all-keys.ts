/** Opens the watch that feeds client-side caching. */
import type { KeyWatchRequest } from '../../../proto/messages.js';
import type { Watch, WatchSink } from '../../watch/watch-types.js';
import type { ChangeSink } from './tracker.js';

/** The watch is strict, so a gap ends it instead of listing all keys. Throws KvError. */
export function watchAllKeys(
  watches: { open(request: KeyWatchRequest, sink: WatchSink): Watch },
  sink: ChangeSink,
): () => void {
  let isEstablished = false;
  const watch = watches.open(
    { key: new Uint8Array(), prefix: true, strict: true, keysOnly: true },
    {
      prefersReset: true,
      send: ({ events }) => {
        if (!isEstablished) sink.onEstablished();
        isEstablished = true;
        sink.onChanges(events.flatMap(({ kv }) => kv ?? []));
        return true;
      },
      end: (error) => {
        sink.onEnd(error);
      },
    },
  );
  return () => {
    watch.cancel();
  };
}
