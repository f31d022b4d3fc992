/** Generates the TypeScript types of the messages, enums and RPCs in the .proto files. */
import protobuf from 'protobufjs';
import { getLocalName, isDeclaredOptional, type Schema } from './schema.js';
import { omittableFields, typeNames } from './type-shapes.js';

const notice = '// Generated from proto/quorate/v1/ by `npm run build`. Do not edit.';

const messagesIntroduction = `/**
 * The messages of the gRPC API.
 *
 * In a decoded message, an absent scalar has its default value, and an absent message, oneof member
 * or optional field is \`null\`. Decoded bytes alias the receive buffer, so copy anything that
 * outlives the request.
 */

type Optional<T> = T | null | undefined;`;

/** Every other scalar is a number, because scripts/embed-protos.ts also decodes 64-bit fields so. */
const scalarTypes: Readonly<Record<string, string>> = {
  bytes: 'Uint8Array',
  string: 'string',
  bool: 'boolean',
};

/** Returns the text of proto/messages.ts. Throws if type-shapes.ts names an unknown field. */
export function renderMessageTypes({ messages, enums }: Schema): string {
  for (const [name, fields] of Object.entries(omittableFields)) {
    const message = messages.find((each) => each.name === name);
    if (message === undefined || (fields !== 'all' && fields.some((one) => !message.fields[one])))
      throw new Error(`scripts/protos/type-shapes.ts: ${name} does not match the .proto files`);
  }
  const blocks = [...enums.map(renderEnum), ...messages.map(renderMessage)];
  return `${[notice, messagesIntroduction, ...blocks].join('\n\n')}\n`;
}

/** Returns the text of proto/services.ts. */
export function renderServiceTypes({ services }: Schema): string {
  const renderMethod = (service: protobuf.Service, method: protobuf.Method): string => {
    const [request, reply] = [method.requestType, method.responseType].map((name) =>
      getTypeName(service.lookupType(name)),
    );
    return `  '${service.name}/${method.name}': { request: message.${request}; reply: message.${reply} };`;
  };
  return [
    notice,
    "import type * as message from './messages.js';",
    '',
    '/** The request and reply types of each RPC. */',
    'export interface RpcMessages {',
    ...services.flatMap((service) => service.methodsArray.map((one) => renderMethod(service, one))),
    '}',
    '',
  ].join('\n');
}

function getTypeName(definition: protobuf.ReflectionObject): string {
  const name = getLocalName(definition);
  return typeNames[name] ?? name.replaceAll('.', '');
}

function renderEnum(definition: protobuf.Enum): string {
  const values = Object.entries(definition.values).flatMap(([name, value]) => [
    ...renderComment(definition.comments[name]),
    `${name}: ${value},`,
  ]);
  return renderBlock(
    definition,
    `export const ${getTypeName(definition)} = {`,
    values,
    '} as const;',
  );
}

function renderMessage(message: protobuf.Type): string {
  const members = [
    ...message.fieldsArray.flatMap((field) => renderField(message, field)),
    ...message.oneofsArray.flatMap(renderDiscriminator),
  ];
  if (members.length === 0)
    members.push(
      '/** Never set. It only keeps the type of this empty message from accepting any object. */',
      'readonly reserved?: never;',
    );
  return renderBlock(message, `export interface ${getTypeName(message)} {`, members, '}');
}

function renderField(message: protobuf.Type, field: protobuf.Field): readonly string[] {
  if (field.map) throw new Error(`${field.fullName}: the generator of types does not support maps`);
  const { name, resolvedType, repeated } = field;
  const isMessage = resolvedType instanceof protobuf.Type;
  const type = isMessage ? getTypeName(resolvedType) : (scalarTypes[field.type] ?? 'number');
  const omittable = omittableFields[message.name] ?? [];
  const mark = omittable === 'all' || omittable.includes(name) ? '?' : '';
  const isNullable = !repeated && (isMessage || field.partOf !== null);
  return [
    ...renderComment(field.comment),
    isNullable ? `${name}?: Optional<${type}>;` : `${name}${mark}: ${type}${repeated ? '[]' : ''};`,
  ];
}

function renderDiscriminator({ name, fieldsArray }: protobuf.OneOf): readonly string[] {
  if (fieldsArray.some(isDeclaredOptional)) return [];
  return [
    '/** The name of the oneof member that is present. Only decoded messages have this field. */',
    `readonly ${name}?: ${fieldsArray.map((field) => `'${field.name}'`).join(' | ')} | undefined;`,
  ];
}

function renderBlock(
  { comment }: protobuf.ReflectionObject,
  opening: string,
  members: readonly string[],
  closing: string,
): string {
  const body = members.map((line) => `  ${line}`);
  return [...renderComment(comment), opening, ...body, closing].join('\n');
}

function renderComment(comment: string | null | undefined): readonly string[] {
  if (!comment) return [];
  const lines = comment.replaceAll('*/', '*\\/').split('\n');
  if (lines.length === 1) return [`/** ${lines.join('')} */`];
  return ['/**', ...lines.map((line) => ` * ${line}`.trimEnd()), ' */'];
}
