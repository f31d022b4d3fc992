# Reads a key over TLS with the certificate of the user ann, as in docs/operate/security.md. First run:
#   protoc -I node_modules/quorate/proto --python_out=. quorate/v1/kv.proto quorate/v1/errors.proto
import grpc
from quorate.v1 import kv_pb2

def read(name):
    return open(f"ann/{name}", "rb").read()

credentials = grpc.ssl_channel_credentials(read("ca.crt"), read("tls.key"), read("tls.crt"))
options = [("grpc.ssl_target_name_override", "node.quorate")]
with grpc.secure_channel("127.0.0.1:7410", credentials, options) as channel:
    get = channel.unary_unary(
        "/quorate.v1.KV/Get", kv_pb2.GetRequest.SerializeToString, kv_pb2.GetReply.FromString
    )
    print("Python got", get(kv_pb2.GetRequest(key=b"greeting")).kv.value.decode())
