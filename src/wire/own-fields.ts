/**
 * protobufjs leaves a field that has its default value (empty, 0, false) on the prototype of a decoded message, where a
 * spread, `Object.entries` and `structuredClone` miss it. The client library therefore makes such fields own properties
 * before it returns a reply. An absent message or optional field stays absent.
 */
import protobuf from 'protobufjs';

type Filler = (message: object) => void;

const fillers = new Map<protobuf.Type, Filler>();

/** Fills in the defaults of a decoded message and of all messages in it, and returns the same object. */
export function fillDefaults<T extends object>(message: T): T {
  const { $type: type }: { readonly $type?: unknown } = message;
  if (type instanceof protobuf.Type) (fillers.get(type) ?? compileFiller(type))(message);
  return message;
}

/** Generates code, as protobufjs does for its decoders: a loop over field names is too slow for every get and put. */
function compileFiller(type: protobuf.Type): Filler {
  const code = protobuf.util.codegen(['m'], `fill${type.name}`);
  for (const { name, resolvedType, repeated, map, partOf } of type.fieldsArray) {
    const field = `m${protobuf.util.safeProp(name)}`;
    if (!(resolvedType instanceof protobuf.Type)) {
      if (partOf === null) code('%s=%s', field, field);
    } else if (map) code('Object.values(%s).forEach(fill)', field);
    else if (repeated) code('%s.forEach(fill)', field);
    else code('if(%s)fill(%s)', field, field);
  }
  const filler = code({ fill: fillDefaults }) as Filler;
  fillers.set(type, filler);
  return filler;
}
