//! The container image of a manifest. It is vipcast's by default, but `--image` may also name kube-vip's.

/// The default image. A release build has the repository in which it is published. Other builds name no registry.
pub(super) const DEFAULT_IMAGE: &str = match option_env!("VIPCAST_IMAGE") {
    Some(repository) if !repository.is_empty() => repository,
    Some(_) | None => "vipcast",
};

/// An image reference with a tag or a digest: `[REGISTRY/]NAME[:TAG][@DIGEST]`.
pub(in crate::commands::cli) struct Image(String);

impl Image {
    /// The image that `--image` selects. As in kube-vip, the tag defaults to the program's version.
    pub(crate) fn new(flag_value: Option<&str>) -> Self {
        let image = flag_value.unwrap_or(DEFAULT_IMAGE);
        if last_segment(image).contains([':', '@']) {
            return Self(image.to_owned());
        }
        Self(format!("{image}:{}", env!("CARGO_PKG_VERSION")))
    }

    /// The variant of the default image whose generator prints secrets, as kube-vip's does.
    pub(super) fn for_kube_vip_scripts() -> Self {
        Self(format!("{DEFAULT_IMAGE}:{}-kube-vip", env!("CARGO_PKG_VERSION")))
    }

    pub(crate) fn reference(&self) -> &str {
        &self.0
    }

    /// The last part of the repository.
    pub(crate) fn name(&self) -> &str {
        self.name_and_tag().split(':').next().unwrap_or_default()
    }

    pub(crate) fn tag(&self) -> Option<&str> {
        let (_name, tag) = self.name_and_tag().split_once(':')?;
        Some(tag)
    }

    /// Whether the image is vipcast, which is assumed unless it is named `kube-vip` and is not the default.
    pub(crate) fn is_vipcast(&self) -> bool {
        self.name() != "kube-vip" || self.0 == Self::new(None).0
    }

    /// `NAME[:TAG]`. The registry and the digest are removed, because both may contain a colon too.
    fn name_and_tag(&self) -> &str {
        last_segment(&self.0).split('@').next().unwrap_or_default()
    }
}

fn last_segment(reference: &str) -> &str {
    reference.rsplit('/').next().unwrap_or_default()
}
