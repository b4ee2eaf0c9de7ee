"""Lets what a machine fetches its certificates with ask an imitation of both clouds.

secrets.py USER_DATA      as Terraform's module cloud-init renders it, with a secret of AWS

The imitation answers who asks as the clouds want it. Signatures are compared with AWS's own library.
"""

import json
import sys
import tempfile
import threading
import types
from http.server import BaseHTTPRequestHandler, HTTPServer

import yaml
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

ROLE = {"AccessKeyId": "AKID", "SecretAccessKey": "secret", "Token": "token+/="}


def pem(kind, text):
    return f"-----BEGIN {kind}-----\n{text}\n-----END {kind}-----\n"


CA, OLD_CA, NODE = (pem("CERTIFICATE", text) for text in ("new", "old", "node"))
KEY = pem("PRIVATE KEY", "key")
SECRET = OLD_CA + CA + NODE + KEY + "a long sentence\n"


def is_signed(url, headers, body):
    """Whether AWS's library signs the same request in the same way."""
    said = {name.lower(): value for name, value in headers.items()}
    names = said["authorization"].split("SignedHeaders=")[1].split(",")[0].split(";")
    request = AWSRequest("POST", url, {name: said[name] for name in names}, body)
    request.context["timestamp"] = said["x-amz-date"]
    keys = Credentials(ROLE["AccessKeyId"], ROLE["SecretAccessKey"], ROLE["Token"])
    auth = SigV4Auth(keys, "ssm", "eu-west-1")
    text = auth.string_to_sign(request, auth.canonical_request(request))
    return said["authorization"].endswith("Signature=" + auth.signature(text, request))


class Cloud(BaseHTTPRequestHandler):
    def answer(self):
        path, said = self.path, self.headers
        aws = said.get("x-aws-ec2-metadata-token") == "session"
        if path == "/latest/api/token" and self.command == "PUT":
            return "session"
        if path == "/latest/meta-data/iam/security-credentials/" and aws:
            return "node0"
        if path == "/latest/meta-data/iam/security-credentials/node0" and aws:
            return json.dumps(ROLE)
        if path.startswith("/metadata/identity/oauth2/token?") and said.get("Metadata") == "true":
            return json.dumps({"access_token": "bearer"})
        if path == "/secrets/node0?api-version=7.4" and said["Authorization"] == "Bearer bearer":
            return json.dumps({"value": SECRET})
        body = self.rfile.read(int(said.get("content-length", 0)))
        wanted = {"Name": "/alluvium/events/node0", "WithDecryption": True}
        url = f"http://{said['host']}/"
        if path == "/" and json.loads(body) == wanted and is_signed(url, said, body):
            return json.dumps({"Parameter": {"Value": SECRET}})
        return None

    def do_GET(self):
        text = self.answer()
        self.send_response(403 if text is None else 200)
        self.end_headers()
        self.wfile.write((text or "").encode())

    do_POST = do_PUT = do_GET

    def log_message(self, *_):
        pass


def main():
    with open(sys.argv[1], encoding="utf-8") as file:
        written = yaml.safe_load(file)["write_files"]
    source = next(it["content"] for it in written if it["path"].endswith("alluvium-certificates"))
    script = types.ModuleType("certificates")
    exec(compile(source, "certificates", "exec"), script.__dict__)
    cloud = HTTPServer(("127.0.0.1", 0), Cloud)
    threading.Thread(target=cloud.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{cloud.server_port}"
    script.METADATA, script.SSM = url, url + "/"
    assert script.of_aws(**script.SECRET) == SECRET
    assert script.of_azure(url + "/secrets/node0") == SECRET

    script.shutil = types.SimpleNamespace(chown=lambda *_: None)
    with tempfile.TemporaryDirectory() as script.FOLDER:
        assert script.main() is None
        expected = {"certs/ca.crt": OLD_CA + CA, "certs/node.crt": NODE, "certs/node.key": KEY}
        for name, text in {**expected, "admin.password": "a long sentence\n"}.items():
            with open(f"{script.FOLDER}/{name}", encoding="utf-8") as file:
                assert file.read() == text, name
    for half in (CA + KEY + "password", CA + NODE + KEY, CA + NODE + "password"):
        try:
            script.files_of(half)
        except ValueError:
            continue
        raise AssertionError(f"half a secret passes: {half}")


if __name__ == "__main__":
    main()
