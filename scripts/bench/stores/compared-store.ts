/** A store in a comparison benchmark: three local nodes with fsync on, recreated for each round. */
export interface ComparedStore {
  readonly name: string;
  readonly pids: readonly number[];
  /** Client addresses, the leader's first. */
  readonly addresses: readonly string[];
  /** True if requests must use TLS. */
  readonly hasTls?: boolean;
  /** The auth token to send with each request. */
  readonly token?: string | undefined;
  /** The gRPC path of the put method, as /package.Service/Method. */
  readonly putPath: string;
  readonly getPath: string;
  /** Encodes the protobuf body of a put request. */
  encodePutRequest(key: string, value: Uint8Array): Uint8Array;
  /** Encodes the protobuf body of a linearizable get request. */
  encodeGetRequest(key: string): Uint8Array;
  /** Returns a counter that increases by exactly one for each applied put to one of the keys. */
  countAppliedPuts(keys: readonly string[]): Promise<number>;
  stop(): Promise<void>;
}
