//! The container image of a manifest. It is vipcast's by default, but `--image` may also name kube-vip's.

/// The default image. It names no registry, because operators use their own.
const DEFAULT_IMAGE: &str = "vipcast";

/// An image reference with a tag or a digest: `[REGISTRY/]NAME[:TAG][@DIGEST]`.
pub(super) struct Image(String);

impl Image {
    /// The image that `--image` selects. As in kube-vip, the tag defaults to the program's version.
    pub(super) fn new(flag_value: Option<&str>) -> Self {
        let image = flag_value.unwrap_or(DEFAULT_IMAGE);
        if last_segment(image).contains([':', '@']) {
            return Self(image.to_owned());
        }
        Self(format!("{image}:{}", env!("CARGO_PKG_VERSION")))
    }

    pub(super) fn reference(&self) -> &str {
        &self.0
    }

    pub(super) fn tag(&self) -> Option<&str> {
        let (_name, tag) = self.name_and_tag().split_once(':')?;
        Some(tag)
    }

    /// Whether the image is vipcast, which is assumed unless it is named `kube-vip`.
    pub(super) fn is_vipcast(&self) -> bool {
        self.name_and_tag().split(':').next() != Some("kube-vip")
    }

    /// `NAME[:TAG]`. The registry and the digest are removed, because both may contain a colon too.
    fn name_and_tag(&self) -> &str {
        last_segment(&self.0).split('@').next().unwrap_or_default()
    }
}

fn last_segment(reference: &str) -> &str {
    reference.rsplit('/').next().unwrap_or_default()
}
