"""Tests how `highwater postgres` connects to a real server: passwords, variables and TLS."""

import os
import shutil
import subprocess
from urllib.parse import quote

from cluster import claim_port
from nodes import PATIENCE, PROGRAM, Case, wait_until
from postgres import programs, unprivileged
from shards import ListeningCluster
from tools import run

CONNECTED, INVALID, DENIED, UNAVAILABLE = 0, 2, 6, 8
PASSWORD = "secret: @/é"
RULES = """
local     all postgres               trust
host      all app       127.0.0.1/32 scram-sha-256
hostssl   all encrypted 127.0.0.1/32 scram-sha-256
hostnossl all plain     127.0.0.1/32 scram-sha-256
hostssl   all certified 127.0.0.1/32 cert
"""


class Connections(Case):
    def setUp(self):
        self.cluster = ListeningCluster(self, size=1)
        self.home = self.directory()
        self.port = claim_port(self)

    def start_server(self, *settings, certificate=None):
        """Starts a server on a TCP port, and returns the directory of its socket."""
        directory = self.directory()
        launcher = unprivileged(directory)
        run(
            *launcher,
            programs() / "initdb",
            "-D",
            "data",
            "-U",
            "postgres",
            "-E",
            "UTF8",
            "--no-locale",
            "-N",
            cwd=directory,
        )
        data = directory / "data"
        (data / "pg_hba.conf").write_text(RULES)
        if certificate:
            settings = (*settings, "--ssl=on", "--ssl_ca_file=root.crt")
            files = {"server.crt": f"{certificate}.crt", "server.key": f"{certificate}.key", "root.crt": "root.crt"}
            for name, source in files.items():
                shutil.chown(shutil.copy(self.home / source, data / name), data.stat().st_uid)
        command = [programs() / "postgres", "-D", data, "-h", "127.0.0.1", "-p", str(self.port), "-k", directory, "-F"]
        log = directory / "log"
        with log.open("w") as output:
            server = subprocess.Popen([*launcher, *command, *settings], cwd=directory, stdout=output, stderr=output)
        self.addCleanup(server.wait)
        self.addCleanup(server.terminate)
        wait_until(lambda: "ready to accept" in log.read_text() or server.poll() is not None)
        self.assertIsNone(server.poll(), log.read_text())
        roles = [
            f"CREATE USER {role} SUPERUSER PASSWORD '{PASSWORD}';" for role in ["app", "encrypted", "plain", "certified"]
        ]
        run(programs() / "psql", "-Xc", "".join(roles), f"host={directory} port={self.port} user=postgres dbname=postgres")
        return directory

    def certificate(self, name, common_name, issuer=None, extension=None):
        """Creates NAME.crt and NAME.key with the commands in PostgreSQL's manual."""
        request = ["openssl", "req", "-new", "-nodes", "-text", "-keyout", f"{name}.key", "-subj", f"/CN={common_name}"]
        output = ["-days", "365", "-out", f"{name}.crt"]
        if not issuer:
            run(*request, "-x509", *output, cwd=self.home)
            return
        run(*request, "-out", "request", cwd=self.home)
        signing = ["-CA", f"{issuer}.crt", "-CAkey", f"{issuer}.key", "-CAcreateserial"]
        if extension:
            signing += ["-extfile", self.write("extensions", extension)]
        run("openssl", "x509", "-req", "-in", "request", "-text", *signing, *output, cwd=self.home)

    def write(self, name, text):
        file = self.home / name
        file.parent.mkdir(exist_ok=True)
        file.write_text(text)
        file.chmod(0o600)
        return file

    def check(self, address, environment):
        cluster = ["--url", self.cluster.urls[0], "--token-file", self.cluster.admin_token()]
        command = [*PROGRAM, "postgres", "check", address, *cluster]
        return subprocess.run(command, env=environment, cwd=self.home, capture_output=True, text=True, timeout=PATIENCE)

    def expect(self, code, address, message="", **variables):
        """Checks the result for an address. By default, the variables complete it for the role `app`."""
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.home),
            "PGHOST": "localhost",
            "PGPORT": str(self.port),
            "PGDATABASE": "postgres",
            "PGUSER": "app",
            "PGPASSWORD": PASSWORD,
            **variables,
        }
        with self.subTest(address=address, **variables):
            done = self.check(address, environment)
            self.assertEqual(done.returncode, code, done.stderr)
            self.assertIn(message, " ".join(done.stderr.split()))
            self.assertNotIn("secret", done.stdout + done.stderr)

    def test_password_comes_from_the_address_a_variable_or_a_file(self):
        self.start_server()

        self.expect(CONNECTED, "postgres")
        self.expect(CONNECTED, f"password='{PASSWORD}'", PGPASSWORD="wrong")
        self.expect(CONNECTED, f"postgres://app:{quote(PASSWORD, safe='')}@127.0.0.1:{self.port}/postgres", PGPASSWORD="")
        self.expect(DENIED, "password=secret", "password authentication failed")
        self.expect(DENIED, "postgres", "set PGPASSWORD", PGPASSWORD="")
        escaped = PASSWORD.replace(":", "\\:")
        file = self.write(".pgpass", f"localhost:{self.port}:*:app:{escaped}\n*:*:*:*:wrong\n")
        self.expect(CONNECTED, "postgres", PGPASSWORD="")
        self.expect(DENIED, "user=plain", ".pgpass", PGPASSWORD="")
        file = file.rename(self.home / "passwords")
        self.expect(CONNECTED, "postgres", PGPASSWORD="", PGPASSFILE="passwords")
        file.chmod(0o640)
        self.expect(DENIED, "passfile=passwords", "chmod 600", PGPASSWORD="")

    def test_options_select_the_server_and_the_session(self):
        sockets = self.start_server()
        closed = claim_port(self)
        self.write(".pg_service.conf", f"[shop]\nport={self.port}\n")

        self.expect(CONNECTED, "service=shop", PGPORT=str(closed))
        self.expect(CONNECTED, f"host={sockets} user=postgres sslmode=verify-full")
        self.expect(CONNECTED, f"host=localhost,localhost port={closed},{self.port}")
        self.expect(UNAVAILABLE, f"port={closed}", "connection refused")
        self.expect(UNAVAILABLE, f"host={sockets} port={closed}", "start the server")
        self.expect(UNAVAILABLE, "missing", 'database "missing" does not exist')
        self.expect(INVALID, "prot=1 password=secret", "prot")
        for target in ["read-write", "primary", "prefer-standby"]:
            self.expect(CONNECTED, f"target_session_attrs={target} connect_timeout=0")
        self.expect(UNAVAILABLE, "target_session_attrs=standby", "is a primary")
        self.expect(
            UNAVAILABLE, "target_session_attrs=read-write", "read-only", PGOPTIONS="-c default_transaction_read_only=on"
        )
        self.expect(UNAVAILABLE, "postgres", "does not offer TLS", PGSSLMODE="require")
        self.expect(DENIED, "user=encrypted sslmode=allow", "pg_hba.conf")
        self.expect(DENIED, "channel_binding=require", "channel binding")

    def expect_verification_against_root(self):
        self.certificate("other", "localhost")

        self.expect(CONNECTED, "user=encrypted sslmode=require channel_binding=require")
        self.expect(CONNECTED, "sslmode=verify-full sslrootcert=root.crt")
        self.expect(CONNECTED, "sslmode=verify-ca sslrootcert=root.crt host=127.0.0.1")
        self.expect(UNAVAILABLE, "sslmode=verify-full sslrootcert=root.crt host=other hostaddr=127.0.0.1", "host name")
        for mode in ["prefer", "require", "verify-ca", "verify-full"]:
            self.expect(UNAVAILABLE, f"sslmode={mode} sslrootcert=other.crt", "not trusted")
        self.expect(UNAVAILABLE, "sslrootcert=system", "not trusted")
        self.expect(INVALID, "sslmode=verify-full", "root.crt")
        self.write(".postgresql/root.crt", (self.home / "root.crt").read_text())
        self.expect(CONNECTED, "sslmode=verify-full")

    def test_self_signed_certificate_works_in_every_mode(self):
        self.certificate("root", "localhost")
        self.start_server(certificate="root")

        for mode, plain, encrypted in [
            ("disable", CONNECTED, DENIED),
            ("allow", CONNECTED, CONNECTED),
            ("prefer", CONNECTED, CONNECTED),
            ("require", DENIED, CONNECTED),
        ]:
            self.expect(plain, f"sslmode={mode} user=plain")
            self.expect(encrypted, f"sslmode={mode} user=encrypted")
        self.expect_verification_against_root()

    def test_certificate_with_only_a_common_name_is_verified_over_tls_1_2(self):
        self.certificate("root", "root")
        self.certificate("server", "localhost", issuer="root")
        self.start_server("--ssl_max_protocol_version=TLSv1.2", certificate="server")

        self.expect_verification_against_root()
        self.expect(UNAVAILABLE, "sslmode=require ssl_min_protocol_version=TLSv1.3", "TLS")

    def test_chain_with_alternative_names_is_verified(self):
        self.certificate("root", "root")
        self.certificate("middle", "middle", issuer="root", extension="basicConstraints=critical,CA:TRUE")
        self.certificate("server", "other", issuer="middle", extension="subjectAltName=DNS:localhost")
        self.write("server.crt", (self.home / "server.crt").read_text() + (self.home / "middle.crt").read_text())
        self.start_server(certificate="server")

        self.expect_verification_against_root()
        self.expect(CONNECTED, "sslrootcert=system", SSL_CERT_FILE="root.crt")

    def test_client_certificate_authenticates(self):
        self.certificate("root", "root")
        self.certificate("server", "localhost", issuer="root")
        self.certificate("client", "certified", issuer="root")
        self.start_server(certificate="server")

        self.expect(CONNECTED, "user=certified sslcert=client.crt sslkey=client.key")
        self.expect(DENIED, "user=certified", "client certificate")
        self.expect(INVALID, "user=certified sslcert=client.crt sslkey=server.key", "not the key")
        (self.home / "client.key").chmod(0o644)
        self.expect(INVALID, "user=certified sslcert=client.crt sslkey=client.key", "chmod 600")
