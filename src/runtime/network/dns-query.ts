/**
 * Asks name servers for the IPv4 and IPv6 addresses of one name, over UDP (RFC 1035).
 *
 * A query occupies no thread, and never keeps the process alive. Node.js offers no such query:
 * `dns.lookup` waits in one of two threads, and a pending query of `dns.Resolver` delays the exit.
 */
import { randomInt } from 'node:crypto';
import { createSocket, type Socket } from 'node:dgram';
import { isIPv6, SocketAddress } from 'node:net';
import type { Cancel, Clock } from '../clock.js';

/** Unanswered questions are sent again at this interval. Answers to earlier copies still count. */
const resendEveryMs = 1000;
/** A query waits at least this long for an answer, as the C library does by default. */
const queryMsMin = 10_000;
/** Some servers ignore one address family, so a query waits only this long for the second one. */
const otherFamilyMsMax = 500;

/** A message starts with its id, its flags, and the number of entries in each of four sections. */
const headerBytes = 12;
/** These are the codes of the record types A and AAAA, which hold IPv4 and IPv6 addresses. */
const recordTypes = { ipv4: 1, ipv6: 28 } as const;
const flags = { response: 0x8000, truncated: 0x200, recursionDesired: 0x100, code: 0xf } as const;
const responseCodes = { success: 0, unknownName: 3 } as const;

export interface NameServers {
  readonly hosts: readonly string[];
  readonly port: number;
  /** The next server is asked after one has been silent for this long. */
  readonly timeoutMs: number;
}

export type QueryResult =
  /** The list of addresses is empty if the name has none, or does not exist. */
  | { readonly kind: 'answered'; readonly addresses: readonly string[] }
  /** Every server has reported a failure, is not running, or needs TCP for its answer. */
  | { readonly kind: 'refused' }
  | { readonly kind: 'silent' };

interface Question {
  readonly type: number;
  readonly message: Buffer;
  /** The servers of these sockets have replied with a failure. */
  readonly refusedBy: Set<Socket>;
  addresses?: readonly string[];
}

/** Never rejects. Each label of `name` must have 1 to 63 ASCII characters. */
export function queryAddresses(
  name: string,
  servers: NameServers,
  clock: Clock,
): Promise<QueryResult> {
  return new Promise((resolve) => {
    new AddressQuery(name, servers, clock, resolve).start();
  });
}

class AddressQuery {
  private readonly questions: readonly Question[];
  private readonly sockets: Socket[] = [];
  /** These sockets are connected to a server that has not refused the query. */
  private readonly usableSockets = new Set<Socket>();
  private readonly refusedSockets = new Set<Socket>();
  private readonly timers: Cancel[] = [];
  private hasEnded = false;
  private readonly servers: NameServers;
  private readonly clock: Clock;
  private readonly onEnd: (result: QueryResult) => void;

  constructor(
    name: string,
    servers: NameServers,
    clock: Clock,
    onEnd: (result: QueryResult) => void,
  ) {
    this.questions = Object.values(recordTypes).map((type) => ({
      type,
      message: encodeQuestion(name, type),
      refusedBy: new Set(),
    }));
    this.servers = servers;
    this.clock = clock;
    this.onEnd = onEnd;
  }

  start(): void {
    const { hosts, timeoutMs } = this.servers;
    this.after(Math.max(queryMsMin, hosts.length * timeoutMs), () => this.end({ kind: 'silent' }));
    this.scheduleResend();
    this.askNextServer();
  }

  private after(delayMs: number, fire: () => void): void {
    this.timers.push(this.clock.after(delayMs, fire, { keepsProcessAlive: false }));
  }

  private askNextServer(): void {
    const host = this.servers.hosts[this.sockets.length];
    if (host === undefined) return;
    const socket = createSocket(isIPv6(host) ? 'udp6' : 'udp4').unref();
    this.sockets.push(socket);
    socket.on('error', () => this.onRefusal(socket));
    socket.on('message', (reply) => this.onReply(socket, reply));
    socket.on('connect', () => {
      this.usableSockets.add(socket);
      this.sendQuestions(socket);
    });
    // A connected socket receives only from its server, and learns if that server is not running.
    // Without `exclusive`, the workers of `node:cluster` would share a socket.
    socket.bind({ exclusive: true }, () => socket.connect(this.servers.port, host));
    this.after(this.servers.timeoutMs, () => {
      if (socket === this.sockets.at(-1)) this.askNextServer();
    });
  }

  private scheduleResend(): void {
    this.after(resendEveryMs, () => {
      for (const socket of this.usableSockets) this.sendQuestions(socket);
      this.scheduleResend();
    });
  }

  private sendQuestions(socket: Socket): void {
    for (const { message, addresses } of this.questions) {
      if (addresses !== undefined) continue;
      socket.send(message, (error) => {
        if (error !== null) this.onRefusal(socket);
      });
    }
  }

  private onReply(socket: Socket, reply: Buffer): void {
    const question = this.questions.find(({ message }) => isReplyTo(message, reply));
    if (question === undefined || question.addresses !== undefined) return;
    const addresses = decodeAddresses(reply, question);
    if (addresses === undefined) {
      // A server that fails for one family may still answer for the other.
      question.refusedBy.add(socket);
    } else {
      question.addresses = addresses;
      if (addresses.length > 0)
        this.after(otherFamilyMsMax, () => this.end({ kind: 'answered', addresses }));
    }
    const open = this.questions.filter((each) => each.addresses === undefined);
    if (open.length === 0) this.end({ kind: 'answered', addresses: [] });
    else if (open.every(({ refusedBy }) => refusedBy.has(socket))) this.onRefusal(socket);
  }

  private onRefusal(socket: Socket): void {
    if (this.hasEnded) return;
    this.usableSockets.delete(socket);
    this.refusedSockets.add(socket);
    if (this.refusedSockets.size === this.servers.hosts.length) this.end({ kind: 'refused' });
    else if (socket === this.sockets.at(-1)) this.askNextServer();
  }

  /** Ends the query with the addresses received so far, or with `otherwise` if there are none. */
  private end(otherwise: QueryResult): void {
    if (this.hasEnded) return;
    this.hasEnded = true;
    for (const cancel of this.timers) cancel();
    for (const socket of this.sockets) socket.close();
    const addresses = this.questions.flatMap((question) => question.addresses ?? []);
    this.onEnd(addresses.length > 0 ? { kind: 'answered', addresses } : otherwise);
  }
}

function encodeQuestion(name: string, type: number): Buffer {
  const header = Buffer.alloc(headerBytes);
  header.writeUInt16BE(randomInt(0x10000), 0);
  header.writeUInt16BE(flags.recursionDesired, 2);
  header.writeUInt16BE(1, 4);
  const labels = name.split('.').map((label) => Buffer.from([label.length, ...Buffer.from(label)]));
  // The empty label ends the name. The type and the class IN follow it, in two bytes each.
  return Buffer.concat([header, ...labels, Buffer.from([0, 0, type, 0, 1])]);
}

/** A reply repeats the id and the question of its query, possibly in other letter case. */
function isReplyTo(query: Buffer, reply: Buffer): boolean {
  const readQuestion = (message: Buffer): string =>
    message.toString('latin1', headerBytes, query.length).toLowerCase();
  return (
    readQuestion(reply) === readQuestion(query) &&
    reply.readUInt16BE(0) === query.readUInt16BE(0) &&
    (reply.readUInt16BE(2) & flags.response) !== 0
  );
}

/** Returns undefined if the reply reports a failure, or is incomplete. */
function decodeAddresses(reply: Buffer, { type, message }: Question): string[] | undefined {
  const replyFlags = reply.readUInt16BE(2);
  if ((replyFlags & flags.code) === responseCodes.unknownName) return [];
  if ((replyFlags & (flags.code | flags.truncated)) !== responseCodes.success) return undefined;
  const addresses: string[] = [];
  let offset = message.length;
  for (let left = reply.readUInt16BE(6); left > 0; left--) {
    // A record has a name, then ten bytes for its type, class, lifetime and size, and then its data.
    const typeOffset = skipName(reply, offset);
    const dataOffset = typeOffset + 10;
    if (dataOffset > reply.length) return undefined;
    offset = dataOffset + reply.readUInt16BE(dataOffset - 2);
    if (offset > reply.length) return undefined;
    // The server has already followed aliases, so their CNAME records can be skipped.
    if (reply.readUInt16BE(typeOffset) !== type) continue;
    const data = reply.subarray(dataOffset, offset);
    if (data.length !== (type === recordTypes.ipv4 ? 4 : 16)) return undefined;
    addresses.push(type === recordTypes.ipv4 ? data.join('.') : formatIpv6(data));
  }
  return addresses;
}

/** Returns the offset after a name, which ends with an empty label or with a pointer of two bytes. */
function skipName(message: Buffer, start: number): number {
  for (let offset = start; ;) {
    const length = message[offset] ?? 0;
    if (length === 0) return offset + 1;
    if (length >= 0xc0) return offset + 2;
    offset += 1 + length;
  }
}

function formatIpv6(data: Buffer): string {
  const address = data.toString('hex').replace(/.{4}(?!$)/g, '$&:');
  return new SocketAddress({ address, family: 'ipv6' }).address;
}
