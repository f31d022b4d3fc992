// A client of gRPC C++ and the classes that protoc generates. Usage: client ADDRESS [CA_FILE TOKEN]
#include <grpcpp/grpcpp.h>

#include <fstream>
#include <iostream>
#include <set>

// One translation unit, so that the compiler reads the large headers once.
#include "quorate/v1/kv.grpc.pb.cc"
#include "quorate/v1/kv.pb.cc"

using namespace quorate::v1;
using grpc::ClientContext;

void check(bool holds, const std::string& what) {
  if (holds) return;
  std::cerr << what << std::endl;
  std::_Exit(1);
}

void check(const grpc::Status& status) { check(status.ok(), status.error_message()); }

PutRequest put(const std::string& key, const std::string& value) {
  PutRequest request;
  request.set_key(key);
  request.set_value(value);
  return request;
}

std::shared_ptr<grpc::Channel> channelTo(int argc, char** argv) {
  grpc::ChannelArguments options;
  options.SetInt(GRPC_ARG_ENABLE_HTTP_PROXY, 0);
  options.SetInt(GRPC_ARG_KEEPALIVE_TIME_MS, 10);
  if (argc == 2) return grpc::CreateCustomChannel(argv[1], grpc::InsecureChannelCredentials(), options);
  grpc::SslCredentialsOptions tls;
  std::getline(std::ifstream(argv[2]), tls.pem_root_certs, '\0');
  options.SetSslTargetNameOverride("node.quorate");
  auto both = grpc::CompositeChannelCredentials(grpc::SslCredentials(tls), grpc::AccessTokenCredentials(argv[3]));
  return grpc::CreateCustomChannel(argv[1], both, options);
}

void unary(KV::Stub& kv) {
  const std::string large(1000000, 'v');
  PutReply written;
  for (auto compression : {GRPC_COMPRESS_NONE, GRPC_COMPRESS_GZIP, GRPC_COMPRESS_DEFLATE}) {
    ClientContext writing, reading;
    writing.set_compression_algorithm(compression);
    check(kv.Put(&writing, put("cpp", large), &written));
    GetRequest get;
    get.set_key("cpp");
    GetReply got;
    check(kv.Get(&reading, get, &got));
    check(got.kv().revision() == written.revision() && got.kv().value() == large, "a large value");
  }
  ClientContext refused;
  auto status = kv.Put(&refused, put("", "v"), &written);
  check(status.error_code() == grpc::INVALID_ARGUMENT && !status.error_details().empty(), "an empty key");
}

void streams(KV::Stub& kv) {
  ClientContext piping, cancelled, scanning;
  auto batches = kv.Pipeline(&piping);
  // Cancels a second stream: the first would fail if that broke the connection.
  auto other = kv.Pipeline(&cancelled);
  cancelled.TryCancel();
  other->Finish();
  for (int id = 0; id < 20; id++) {
    BatchRequest batch;
    batch.set_id(id);
    *batch.add_operations()->mutable_put() = put("cpp/" + std::to_string(id), "v");
    batches->Write(batch);
  }
  batches->WritesDone();
  std::set<uint64_t> ids;
  for (BatchReply reply; batches->Read(&reply);) ids.insert(reply.id());
  check(batches->Finish());
  check(ids.size() == 20, "answered batches");
  ScanRequest scan;
  scan.set_prefix("cpp/");
  auto pages = kv.Scan(&scanning, scan);
  int keys = 0;
  for (ScanReply page; pages->Read(&page);) keys += page.kvs_size();
  check(pages->Finish());
  check(keys == 20, "scanned keys");
}

int main(int argc, char** argv) {
  auto kv = KV::NewStub(channelTo(argc, argv));
  unary(*kv);
  streams(*kv);
  std::cout << "all well" << std::endl;
  // Skips the library's shutdown, which may wait seconds for its poller.
  std::_Exit(0);
}
