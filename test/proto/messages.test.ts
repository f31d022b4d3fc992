import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect } from 'chai';
import { lookupMessageType } from '../../proto/definitions.js';
import { protoFiles, protoDirectory } from '../../proto/files.js';

/**
 * The source text of the message interfaces. Types do not exist at run time, so the tests parse the
 * text, which the formatter keeps at one field per line.
 */
const source = [
  'messages.ts',
  'dashboard-messages.ts',
  'backup-messages.ts',
  'command-messages.ts',
  'coordination-messages.ts',
  'discover-messages.ts',
  'replication-messages.ts',
  'shard-call-messages.ts',
  'status-messages.ts',
  'view-messages.ts',
  'watch-messages.ts',
]
  .map((file) => readFileSync(join(protoDirectory, file), 'utf8'))
  .join('\n');

interface Interface {
  readonly name: string;
  /** Maps each field name to its declared type, prefixed with `?` if the field is optional. */
  readonly fields: ReadonlyMap<string, string>;
}

function interfacesOf(text: string): readonly Interface[] {
  return [...text.matchAll(/^export interface (\w+) \{\n([^}]*)\}/gm)].map(([, name, body]) => {
    const lines = (body ?? '').matchAll(/^ {2}(readonly )?(\w+)(\??): (.+);$/gm);
    const fields = [...lines]
      // Skips the oneof discriminators and the placeholder fields of empty messages.
      .filter(([, readonly]) => readonly === undefined)
      .map(([, , field, mark, type]): [string, string] => [
        field ?? '',
        (mark ?? '') + (type ?? ''),
      ]);
    return { name: name ?? '', fields: new Map(fields) };
  });
}

/**
 * Returns the interface name for a message. It differs where the message name alone is too vague.
 */
function interfaceNameOf(message: string): string {
  const named = new Set(interfacesOf(source).map(({ name }) => name));
  return named.has(message) ? message : `${message}Message`;
}

/** Messages that have no interface, because only other programs and the handshake read them. */
const handshake = new Set(['Hello', 'HelloReply']);

/** Returns the names of all messages in package quorate.v1, in file order. */
function messageNames(): readonly string[] {
  return protoFiles.flatMap((file) =>
    [...readFileSync(join(protoDirectory, file), 'utf8').matchAll(/^message (\w+)/gm)].map(
      ([, name]) => name ?? '',
    ),
  );
}

const scalars = new Map([
  ['bytes', 'Uint8Array'],
  ['string', 'string'],
  ['bool', 'boolean'],
  ['double', 'number'],
  ...['uint32', 'uint64', 'int32', 'int64', 'sint64', 'sint32'].map((type): [string, string] => [
    type,
    'number',
  ]),
]);

interface ProtoField {
  readonly name: string;
  readonly type: string;
  readonly repeated: boolean;
  readonly message: boolean;
  readonly inOneof: boolean;
}

function protoFieldsOf(message: string): readonly ProtoField[] {
  return lookupMessageType(`quorate.v1.${message}`).fieldsArray.map((field) => {
    const resolved = field.resolve().resolvedType;
    const isMessage = resolved !== null && 'fieldsArray' in resolved;
    const short = field.type.split('.').at(-1) ?? '';
    return {
      name: field.name,
      // Enumerations are numbers.
      type: isMessage ? interfaceNameOf(short) : (scalars.get(field.type) ?? 'number'),
      repeated: field.repeated,
      message: isMessage,
      inOneof: field.partOf !== null,
    };
  });
}

/**
 * Returns the type that the interface must declare for a field. The interface may also make the
 * field optional.
 */
function typeTextOf({ type, repeated, message, inOneof }: ProtoField): string {
  if (repeated) return `${type}[]`;
  return message || inOneof ? `Optional<${type}>` : type;
}

describe('the TypeScript types of the protobuf messages', () => {
  const interfaces = new Map(interfacesOf(source).map((each) => [each.name, each]));
  const messages = messageNames().filter((name) => !handshake.has(name));

  it('every protobuf message has an interface of the same name', () => {
    expect(messages).to.have.length.above(20);
    expect([...interfaces.keys()].sort()).to.deep.equal(messages.map(interfaceNameOf).sort());
  });

  for (const message of messages) {
    it(`the interface has the same fields and types as the .proto file: ${message}`, () => {
      const fields = interfaces.get(interfaceNameOf(message))?.fields ?? new Map<string, string>();
      const written = [...fields].map(([name, type]) => `${name}: ${type.replace('?', '')}`);
      const declared = protoFieldsOf(message).map((field) => `${field.name}: ${typeTextOf(field)}`);
      expect(written.sort()).to.deep.equal(declared.sort());
    });

    it(`the interface marks fields as optional if they decode to null when absent: ${message}`, () => {
      const fields = interfaces.get(interfaceNameOf(message))?.fields ?? new Map<string, string>();
      for (const field of protoFieldsOf(message)) {
        if (field.repeated || !(field.message || field.inOneof)) continue;
        expect(fields.get(field.name), field.name).to.match(/^\?Optional</);
      }
    });
  }

  it('the enums have the same values as in the .proto files', () => {
    const root = lookupMessageType('quorate.v1.GetRequest').root;
    for (const [constant, name] of [
      ['ReadLevel', 'quorate.v1.ReadLevel'],
      ['OutcomeCode', 'quorate.v1.Outcome'],
    ] as const) {
      const text = new RegExp(`export const ${constant} = \\{ (.+) \\} as const`).exec(source)?.[1];
      const values = Object.entries(root.lookupEnum(name).values).map(
        ([key, value]) => `${key}: ${value}`,
      );
      expect(text?.split(', '), constant).to.deep.equal(values);
    }
  });
});
