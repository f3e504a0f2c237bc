use crate::Source;
use crate::test_support::{assert_blocked_by, assert_imports_as, keys, options, planned};

const APP: &str = include_str!("../../samples/app.ovf");

#[test]
fn the_default_configuration_is_imported() {
    let plan = planned(APP, &options("app.ovf"));
    let document = r##"
        name = "app-1-0"
        cpus = 4
        memory = "768MiB"
        boot = { uefi = true }
        disks = [{ image = "pool/app-1-0-disk0.raw" }, { image = "pool/app-1-0-disk1.raw" }]
        nics = [{ network = "vm-network" }]
        cloud_init = { hostname = "app", user_data = "#cloud-config\n" }
    "##;
    assert_imports_as(&plan, document);
    let disks: Vec<_> =
        plan.images.into_iter().map(|image| (image.source, image.capacity_bytes)).collect();
    let system = Source::Sibling("app disk.vmdk".to_owned());
    assert_eq!(disks, [(system, Some(2 << 30)), (Source::Blank, Some(64 << 20))]);
}

#[test]
fn virtualbox_has_the_firmware_and_the_macs_in_its_own_section() {
    let machine = r#"<Machine><Hardware><Firmware type="EFI"/><Network>
        <Adapter slot="0" enabled="false" MACAddress="080027000001"/>
        <Adapter slot="1" enabled="true" MACAddress="080027AB0002"/>
        </Network></Hardware></Machine></VirtualSystem>"#;
    let text = APP.replace("\"efi\"", "\"bios\"").replace("</VirtualSystem>", machine);
    let spec = planned(&text, &options("app.ovf")).spec;
    assert_eq!((spec.boot.uefi, spec.nics[0].mac.as_deref()), (true, Some("08:00:27:ab:00:02")));
}

#[test]
fn a_file_outside_the_directory_is_never_followed() {
    for href in [
        "../a.vmdk",
        "%2E%2E%2Fa.vmdk",
        "/a.vmdk",
        "file:///a.vmdk",
        "http://example.invalid/a.vmdk",
    ] {
        assert_blocked_by(&APP.replace("app%20disk.vmdk", href), "system");
    }
}

#[test]
fn what_the_guest_would_miss_blocks_until_it_is_dropped() {
    let end = "</VirtualHardwareSection>";
    let tpm = "<Item><r:ResourceSubType>vmware.vtpm</r:ResourceSubType><r:ResourceType>1</r:ResourceType></Item>";
    assert_blocked_by(&APP.replace(end, &format!("{tpm}{end}")), "tpm");
    let key = "bootOptions.efiSecureBootEnabled";
    assert_blocked_by(
        &APP.replace(end, &format!("<vmw:Config vmw:key='{key}' vmw:value='true'/>{end}")),
        key,
    );
    assert_blocked_by(&APP.replace("debian12_64Guest", "windows9_64Guest"), "os");
}

#[test]
fn malformed_xml_is_refused_with_its_cause() {
    let refusal =
        |text: &str| crate::plan(text.as_bytes(), &options("a.ovf")).unwrap_err().to_string();
    assert!(refusal(&APP.replace("</Name>", "</name>")).contains("at 13:"));
    assert!(refusal("<!DOCTYPE a [<!ENTITY b 'c'>]><Envelope>&b;</Envelope>").contains("DTD"));
    let deep = format!("<Envelope>{}{}</Envelope>", "<a>".repeat(50_000), "</a>".repeat(50_000));
    assert!(refusal(&deep).contains("no VirtualSystem"));
}

#[test]
fn virtualbox_has_the_cable_and_the_cpu_options_too() {
    let machine = r#"<Machine><Hardware><CPU count="4"><PAE enabled="true"/></CPU><Network>
        <Adapter enabled="true" cable="false"/></Network></Hardware></Machine></VirtualSystem>"#;
    let text = APP.replace("</VirtualSystem>", machine);
    assert_blocked_by(&text, "net0.cable");
    assert!(keys(&planned(&text, &options("app.ovf")).report.ignored).contains(&"vbox.CPU.PAE"));
}

#[test]
fn a_configuration_changes_the_item_with_its_id() {
    let (id, end) = ("<r:InstanceID>9</r:InstanceID>", "</VirtualHardwareSection>");
    let change = format!(
        "<Item ovf:configuration='big'>{id}<r:Address>02:00:00:00:00:09</r:Address>\
         <r:ResourceType>10</r:ResourceType></Item>{end}"
    );
    let text = APP.replace("<r:Connection>", &format!("{id}<r:Connection>")).replace(end, &change);
    let nics = planned(&text, &options("app.ovf")).spec.nics;
    let found: Vec<_> = nics.iter().map(|nic| (nic.network.as_str(), nic.mac.as_deref())).collect();
    assert_eq!(found, [("vm-network", Some("02:00:00:00:00:09"))]);
}
