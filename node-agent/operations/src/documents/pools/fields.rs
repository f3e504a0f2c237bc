//! Converts between the API's `Pool` and a pool's table in `storage.toml`.

use proto::documents::PoolSpec;
use proto::{Name, v1};
use toml_edit::{Array, Table, value};

/// The keys that the message sets.
pub(super) fn table(pool: &v1::Pool) -> Table {
    let texts = [
        ("kind", &pool.kind),
        ("path", &pool.path),
        ("server", &pool.server),
        ("export", &pool.export),
        ("nfs_version", &pool.nfs_version),
        ("share", &pool.share),
        ("subdir", &pool.subdir),
        ("domain", &pool.domain),
        ("fs_name", &pool.fs_name),
        ("vg", &pool.vg),
        ("thin_pool", &pool.thin_pool),
        ("dataset", &pool.dataset),
        ("network", &pool.network),
        ("resync_rate", &pool.resync_rate),
        ("replace_after", &pool.replace_after),
        ("verify_every", &pool.verify_every),
        ("ceph_pool", &pool.ceph_pool),
        ("user", &pool.user),
        ("secret", &pool.secret),
        ("device", &pool.device),
        ("portal", &pool.portal),
        ("target", &pool.target),
    ];
    let mut table = Table::new();
    for (key, text) in texts.into_iter().filter(|(_, text)| !text.is_empty()) {
        table.insert(key, value(text.as_str()));
    }
    if let Some(lun) = pool.lun {
        table.insert("lun", value(i64::from(lun)));
    }
    if let Some(encrypt) = pool.encrypt {
        table.insert("encrypt", value(encrypt));
    }
    if let Some(thin) = pool.thin {
        table.insert("thin", value(thin));
    }
    if let Some(percent) = pool.overcommit_limit {
        table.insert("overcommit_limit", value(i64::from(percent)));
    }
    for (key, list) in
        [("nodes", &pool.nodes), ("monitors", &pool.monitors), ("grant_tags", &pool.grant_tags)]
    {
        if !list.is_empty() {
            table.insert(key, value(list.iter().map(String::as_str).collect::<Array>()));
        }
    }
    table
}

/// A pool's definition, without its space.
pub fn message(name: &Name, spec: &PoolSpec) -> v1::Pool {
    fn text<T: ToString>(value: Option<T>) -> String {
        value.map(|value| value.to_string()).unwrap_or_default()
    }
    v1::Pool {
        name: name.to_string(),
        kind: spec.kind.word().to_owned(),
        path: spec.path.clone(),
        server: text(spec.server.as_ref()),
        export: text(spec.export.as_ref()),
        nfs_version: text(spec.nfs_share().map(|share| share.version.word())),
        share: text(spec.share.as_ref()),
        subdir: text(spec.subdir.as_ref()),
        domain: text(spec.domain.as_ref()),
        fs_name: text(spec.fs_name.as_ref()),
        vg: text(spec.vg.as_ref()),
        nodes: spec.nodes.iter().flatten().map(ToString::to_string).collect(),
        encrypt: spec.encrypt,
        network: text(spec.network.as_ref()),
        resync_rate: text(spec.resync_rate),
        replace_after: text(spec.replace_after),
        verify_every: text(spec.verify_every),
        monitors: spec.monitors.clone().unwrap_or_default(),
        ceph_pool: text(spec.ceph_pool.as_ref()),
        user: text(spec.user.as_ref()),
        secret: text(spec.secret.as_ref()),
        device: text(spec.device.as_ref()),
        portal: text(spec.portal.as_ref()),
        target: text(spec.target.as_ref()),
        lun: spec.lun,
        thin: spec.thin,
        overcommit_limit: spec.overcommit_limit,
        grant_tags: spec.grant_tags.clone(),
        thin_pool: text(spec.thin_pool.as_ref()),
        dataset: text(spec.dataset.as_ref()),
        ..v1::Pool::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_survives_the_message() {
        // No pool may have all of these, but serde does not check that.
        let text = "kind = 'nfs'\npath = '/a'\nserver = 'b'\nexport = '/c'\nnfs_version = '3'\n\
                    share = 'p'\nsubdir = '/q'\ndomain = 'r'\nfs_name = 's'\n\
                    vg = 'd'\nnodes = ['e', 'f']\nencrypt = false\nnetwork = '10.0.0.0/8'\n\
                    resync_rate = '2MiB'\nreplace_after = '1h'\nverify_every = '0s'\n\
                    thin = true\novercommit_limit = 150\ngrant_tags = ['o']\n\
                    monitors = ['g']\nceph_pool = 'h'\nuser = 'i'\nsecret = 'j'\n\
                    device = '/dev/k'\nportal = 'l'\ntarget = 'm'\nlun = 0\nthin_pool = 'n'\n\
                    dataset = 'p/q'\n";
        let spec: PoolSpec = toml::from_str(text).unwrap();
        let pool = message(&"p".parse().unwrap(), &spec);
        let pool = v1::Pool { secret_value: b"hidden".to_vec(), ..pool };
        let written = table(&pool).to_string();
        assert_eq!(toml::from_str::<PoolSpec>(&written).unwrap(), spec, "{written}");
    }
}
