"""A URL is used as written or refused, so that a slip never selects another store or weakens TLS."""

from pathlib import Path

import pytest
from sqlalchemy import make_url

from election import BadStoreURL, open_register
from election.stores.local import local_file_url
from election.stores.sqlite import file_system
from politics.jobs import Queue


@pytest.mark.parametrize(
    ("url", "keyword"),
    [
        ("memcached://localhost/staging", "prefix="),
        ("memcacheds://a,b#staging", "prefix="),
        ("quorum+memcached://a,b,c/staging", "prefix="),
        ("etcd://localhost/${STAGE}", "not expanded"),
        ("etcd://localhost/$stage", "not expanded"),
        ("zookeeper://localhost/{stage}", "not expanded"),
        ("mysql://app@localhost/shop_$stage", "not expanded"),
        ("mysql://app@localhost/shop$STAGE", "not expanded"),
        ("postgresql://$USER:$ecret@localhost/app", "not expanded"),
        ("redis+unix:///$RUN/redis.sock", "not expanded"),
        ("mysql://app:$ecret@localhost/app?ca=", "ca= is empty"),
        ("mysql://app@localhost/app?ssl_ca=&timeout=1", "ssl_ca= is empty"),
        ("zookeeper://app:$ecret@localhost?ca=", "ca= is empty"),
        ("etcds://localhost?key=", "key= is empty"),
        ("postgresql://localhost/app?sslmode=", "sslmode= is empty"),
        ("kubernetes://shop?context=", "context= is empty"),
        ("postgresql://app@:5432/app", "host is empty"),
        ("redis://localhost:/0", "port is empty"),
        ("memcached://a:1,", "server is empty"),
        ("quorum+memcached://a,b,c,,", "server is empty"),
        ("postgresql+asyncpg://app:$ecret@localhost/app?ssl=true", "sslmode=verify-full"),
        ("postgresql://localhost/app?ssl=1&requiressl=1", "sslmode=verify-full"),
    ],
)
def test_slip_is_refused(url, keyword):
    with pytest.raises(BadStoreURL, match=keyword) as caught:
        open_register(url)
    assert "$ecret" not in str(caught.value)


@pytest.mark.parametrize(
    "url",
    [
        "memcached://localhost/",
        "memcached:///run/memcached.sock",
        "redis://:${not}<a>$variable@localhost",
        "postgresql://host$@localhost/caf%C3%A9?password=$ecret",
        "postgresql://localhost/app?options=-csearch_path%3D$user,public",
        "postgresql://app@:5432//cloudsql/project:region:instance/app",
        "postgresql://app@:5432/app?host=/run",
        "postgresql://@localhost/app",
        "mysql://ann@localhost/ann$default",
    ],
)
def test_url_that_only_resembles_a_slip_is_accepted(url, own_log):
    open_register(url).close()
    assert own_log.messages == []


@pytest.mark.parametrize("scheme", ["etcd", "zookeeper", "mysql"])
def test_percent_encoding_keeps_the_literal_name(scheme):
    register = open_register(f"{scheme}://localhost/%24STAGE%20%23%20a%20")
    settings = register._settings if scheme == "mysql" else register.settings
    assert "$STAGE # a " in settings.prefix


@pytest.mark.parametrize("use", [open_register, Queue])
@pytest.mark.parametrize("directory", ["$HOME", "${STATE}", "app-%STAGE%"])
def test_sqlite_path_with_a_variable_is_refused_even_if_it_exists(use, directory, tmp_path):
    (tmp_path / directory).mkdir()
    with pytest.raises(BadStoreURL, match="variable"):
        use(f"sqlite:///{tmp_path}/{directory}/app.db")


@pytest.mark.parametrize("use", [open_register, Queue])
@pytest.mark.parametrize("path", ["var/lib/app.db", "{shop}/app.db"])
def test_doubtful_sqlite_path_opens_only_if_its_directory_exists(use, path, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(BadStoreURL, match="create"):
        use(f"sqlite:///{path}")
    assert not any(tmp_path.iterdir())
    Path(path).parent.mkdir(parents=True)
    use(f"sqlite:///{path}").close()


@pytest.mark.parametrize("kind", ["nfs4", "fuse.rclone", "fuse.gcsfuse", "fuse.s3fs", "fuse.juicefs"])
def test_named_file_on_a_network_drive_is_refused_but_local_is_not(tmp_path, monkeypatch, kind):
    mounts = [("/", "ext4"), (f"{tmp_path}/nas", kind), (f"{tmp_path}/nas/disk", "fuse.gocryptfs")]
    monkeypatch.setattr(file_system, "_mounts", lambda: mounts)
    monkeypatch.setenv("HOME", f"{tmp_path}/nas/home")
    monkeypatch.delenv("XDG_STATE_HOME")
    (tmp_path / "link").symlink_to(tmp_path / "nas")
    for path in ("nas/leases.db", "link/new/leases.db?prefix=a"):
        with pytest.raises(BadStoreURL, match="network drive"):
            open_register(f"sqlite:///{tmp_path}/{path}")
    for url in ("local://", local_file_url(), f"sqlite:///{tmp_path}/nas/disk/a.db", f"sqlite:///{tmp_path}/nasty.db"):
        open_register(url).close()


def test_mount_point_may_have_a_space(monkeypatch):
    mounts = rb"/dev/vda / ext4 rw 0 0" + b"\n" + rb"//nas/our\040files /mnt/our\040files cifs rw 0 0" + b"\n"
    monkeypatch.setattr("sys.platform", "linux")
    monkeypatch.setattr(Path, "read_bytes", lambda _path: mounts)
    assert file_system.filesystem_of(Path("/mnt/our files/leases.db")) == "cifs"


@pytest.mark.parametrize("use", [open_register, Queue])
@pytest.mark.parametrize("path", ["aufträge.db", "büro/app.db", "我们/50%.db"])
def test_sqlite_path_that_sqlalchemy_has_encoded_is_refused(use, path, tmp_path):
    url = f"sqlite:///{tmp_path}/{path}"
    with pytest.raises(BadStoreURL, match="percent-encoded") as caught:
        use(str(make_url(url)))
    assert url in str(caught.value)
    assert not any(tmp_path.iterdir())
    use(url).close()


@pytest.mark.parametrize("use", [open_register, Queue])
def test_encoded_name_opens_if_it_exists(use, tmp_path):
    (tmp_path / "fix%2Flogin").mkdir()
    (tmp_path / "a%20b.db").touch()
    for path in ("fix%2Flogin/new.db", "a%20b.db"):
        use(f"sqlite:///{tmp_path}/{path}").close()


@pytest.mark.parametrize(
    ("use", "url"),
    [
        (open_register, "redis://:***@localhost"),
        (open_register, "redis://***@localhost"),
        (open_register, "redis+unix:///run/redis.sock?password=***&db=1"),
        (open_register, "redis+sentinel://a,b,c/mymaster?sentinel_password=***"),
        (open_register, "memcached://app:***@a,b"),
        (open_register, "etcd://app:***@localhost"),
        (open_register, "postgresql://localhost/app?password=***&application_name=web"),
        (Queue, "postgresql+psycopg://app:***@localhost/app"),
        (Queue, "mysql://app:***@localhost/app"),
    ],
)
def test_masked_password_is_refused(use, url):
    with pytest.raises(BadStoreURL, match="real password"):
        use(url)
    for password in ("%2A%2A%2A", "a***", "****"):
        use(url.replace("***", password)).close()
