package files

import "bytes"

const (
	utf8Text    = "; charset=utf-8"
	htmlType    = "text/html" + utf8Text
	unknownType = "application/octet-stream"
)

// mediaTypes maps extensions to media types. Package mime would read each machine's own tables, so nodes could differ.
var mediaTypes = map[string]string{
	"html": htmlType, "htm": htmlType, "xhtml": "application/xhtml+xml", "css": "text/css" + utf8Text,
	"js": "text/javascript" + utf8Text, "mjs": "text/javascript" + utf8Text, "cjs": "text/javascript" + utf8Text,
	"json": "application/json", "map": "application/json", "jsonld": "application/ld+json", "geojson": "application/geo+json",
	"webmanifest": "application/manifest+json", "wasm": "application/wasm",
	"xml": "application/xml", "xsl": "application/xslt+xml", "rss": "application/rss+xml", "atom": "application/atom+xml",
	"txt": "text/plain" + utf8Text, "md": "text/markdown" + utf8Text, "csv": "text/csv" + utf8Text,
	"ics": "text/calendar" + utf8Text, "vcf": "text/vcard" + utf8Text, "vtt": "text/vtt" + utf8Text,
	"yaml": "application/yaml", "yml": "application/yaml", "toml": "application/toml",

	"png": "image/png", "apng": "image/apng", "jpg": "image/jpeg", "jpeg": "image/jpeg", "gif": "image/gif",
	"webp": "image/webp", "avif": "image/avif", "jxl": "image/jxl", "heic": "image/heic", "svg": "image/svg+xml",
	"ico": "image/x-icon", "bmp": "image/bmp", "tif": "image/tiff", "tiff": "image/tiff",

	"woff": "font/woff", "woff2": "font/woff2", "ttf": "font/ttf", "otf": "font/otf", "eot": "application/vnd.ms-fontobject",

	"mp4": "video/mp4", "m4v": "video/mp4", "m4s": "video/iso.segment", "webm": "video/webm", "ogv": "video/ogg",
	"mov": "video/quicktime", "mkv": "video/matroska", "avi": "video/x-msvideo", "mpeg": "video/mpeg", "ts": "video/mp2t",
	"m3u8": "application/vnd.apple.mpegurl", "mpd": "application/dash+xml",
	"mp3": "audio/mpeg", "m4a": "audio/mp4", "aac": "audio/aac", "ogg": "audio/ogg", "oga": "audio/ogg", "opus": "audio/ogg",
	"wav": "audio/wav", "flac": "audio/flac", "weba": "audio/webm", "gltf": "model/gltf+json", "glb": "model/gltf-binary",

	"pdf": "application/pdf", "epub": "application/epub+zip", "rtf": "application/rtf",
	"doc": "application/msword", "xls": "application/vnd.ms-excel", "ppt": "application/vnd.ms-powerpoint",
	"docx": "application/vnd.openxmlformats-officedocument.wordprocessingml.document",
	"xlsx": "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet",
	"pptx": "application/vnd.openxmlformats-officedocument.presentationml.presentation",

	"zip": "application/zip", "gz": "application/gzip", "tgz": "application/gzip", "zst": "application/zstd",
	"tar": "application/x-tar", "xz": "application/x-xz", "bz2": "application/x-bzip2", "7z": "application/x-7z-compressed",
	"jar": "application/java-archive", "apk": "application/vnd.android.package-archive",
}

// mediaType returns the Content-Type for a file name.
func mediaType(name []byte) string {
	var lower [16]byte
	dot := bytes.LastIndexByte(name, '.')
	if dot < 0 || len(name)-dot > len(lower) {
		return unknownType
	}
	extension := lower[:copy(lower[:], name[dot+1:])]
	for i, c := range extension {
		if 'A' <= c && c <= 'Z' {
			extension[i] += 'a' - 'A'
		}
	}
	if kind, ok := mediaTypes[string(extension)]; ok {
		return kind
	}
	return unknownType
}
