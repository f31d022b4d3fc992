/** Room for the values that the reply to one call brings, whether it reads or writes. */
export interface ValueRoom {
  /** How many bytes of values the sender of a request takes. */
  readonly bytesMax: number;
  /** How many it gets so far. */
  bytes: number;
}

/** Whether there was room for a value; the last one may go beyond it. */
export function takes(room: ValueRoom | undefined, bytes: number): boolean {
  if (room === undefined) return true;
  if (room.bytes >= room.bytesMax) return false;
  room.bytes += bytes;
  return true;
}
