/** The ordered operations of one atomic write batch. Both engines use this implementation. */
import type { EngineBatch } from './engine.js';

/** A put, or a delete if `value` is undefined. */
export interface EngineOperation {
  readonly key: Uint8Array;
  readonly value: Uint8Array | undefined;
}

export class OperationList implements EngineBatch {
  readonly operations: EngineOperation[] = [];
  bytes = 0;

  get length(): number {
    return this.operations.length;
  }

  put(key: Uint8Array, value: Uint8Array): void {
    this.operations.push({ key, value });
    this.bytes += key.length + value.length;
  }

  delete(key: Uint8Array): void {
    this.operations.push({ key, value: undefined });
    this.bytes += key.length;
  }
}
