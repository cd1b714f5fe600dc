#include "files.h"

#include <array>
#include <cerrno>
#include <filesystem>
#include <system_error>

#ifdef _WIN32
#ifndef NOMINMAX
#define NOMINMAX
#endif
#include <io.h>
#include <share.h>
#include <windows.h>
#else
#include <fcntl.h>
#include <sys/file.h>
#include <unistd.h>
#endif

namespace galoo::detail {
namespace {

namespace fs = std::filesystem;

enum class OpenMode : std::uint8_t { read, create, append, lock };

// `open_file` and `sync_file` set `errno` when they fail. Child processes inherit no file, or they would keep the lock.
#ifdef _WIN32

fs::path to_path(const std::string& text) {
    // UTF-16 never needs more units than UTF-8.
    std::wstring wide(text.size(), L'\0');
    const int size = static_cast<int>(text.size());
    wide.resize(static_cast<std::size_t>(MultiByteToWideChar(CP_UTF8, 0, text.data(), size, wide.data(), size)));
    return wide;
}

std::string from_path(const fs::path& path) {
    const std::wstring& wide = path.native();
    std::string text(3 * wide.size(), '\0');
    const int size = WideCharToMultiByte(CP_UTF8, 0, wide.data(), static_cast<int>(wide.size()), text.data(),
                                         static_cast<int>(text.size()), nullptr, nullptr);
    text.resize(static_cast<std::size_t>(size));
    return text;
}

File open_file(const std::string& path, OpenMode mode) {
    const wchar_t* flags = L"abN";
    if (mode == OpenMode::read) flags = L"rbN";
    if (mode == OpenMode::create) flags = L"wbN";
    return File(_wfsopen(to_path(path).c_str(), flags, mode == OpenMode::lock ? _SH_DENYRW : _SH_DENYNO));
}

bool sync_file(std::FILE* file) { return _commit(_fileno(file)) == 0; }

/// The C runtime cannot open a directory.
void sync_parent(const std::string& /*path*/) {}

#else

fs::path to_path(const std::string& text) { return text; }

std::string from_path(const fs::path& path) { return path.native(); }

File open_file(const std::string& path, OpenMode mode) {
    int flags = O_WRONLY | O_CREAT | (mode == OpenMode::create ? O_TRUNC : O_APPEND);
    if (mode == OpenMode::read) flags = O_RDONLY;
    const int descriptor = ::open(path.c_str(), flags | O_CLOEXEC, 0600);
    if (descriptor < 0) return nullptr;

    const bool is_usable = mode != OpenMode::lock || ::flock(descriptor, LOCK_EX | LOCK_NB) == 0;
    File file(is_usable ? ::fdopen(descriptor, mode == OpenMode::read ? "r" : "w") : nullptr);
    if (!file) {
        const int cause = errno;
        ::close(descriptor);
        errno = cause;
    }
    return file;
}

bool sync_file(std::FILE* file) { return ::fsync(::fileno(file)) == 0; }

/// Makes a new name durable. A failure is ignored, because some file systems cannot sync a directory.
void sync_parent(const std::string& path) {
    if (const File directory = open_file(to_path(path).parent_path(), OpenMode::read)) sync_file(directory.get());
}

#endif

std::error_code last_error() { return {errno, std::generic_category()}; }

Failure describe_failure(const char* verb, const std::string& path, const std::error_code& error) {
    if (!error) return std::nullopt;
    return std::string("cannot ") + verb + " " + path + ": " + error.message();
}

}  // namespace

void FileCloser::operator()(std::FILE* file) const {
    // Written files are flushed and synced before this, so the result adds nothing.
    static_cast<void>(std::fclose(file));
}

Failure prepare_directory(std::string& path) {
    std::error_code error;
    const fs::path absolute = fs::absolute(to_path(path), error);
    if (!error) fs::create_directories(absolute, error);
    if (!error) path = from_path(absolute);
    return describe_failure("create the directory", path, error);
}

Failure list_directory(const std::string& path, std::vector<std::string>& names) {
    std::error_code error;
    // A range-based loop would report errors as exceptions.
    for (fs::directory_iterator entry(to_path(path), error); !error && entry != fs::directory_iterator();
         entry.increment(error)) {
        names.push_back(from_path(entry->path().filename()));
    }
    return describe_failure("list", path, error);
}

Failure lock_file(const std::string& path, File& lock) {
    lock = open_file(path, OpenMode::lock);
    if (lock) return std::nullopt;
    const std::error_code error = last_error();
    return "cannot lock " + path + " (" + error.message() + "); at most 16 clients can use a directory";
}

Failure read_file(const std::string& path, std::optional<std::string>& content) {
    content.reset();
    const File file = open_file(path, OpenMode::read);
    if (!file) return errno == ENOENT ? std::nullopt : describe_failure("read", path, last_error());

    std::string bytes;
    std::array<char, 4096> block{};
    while (bytes.size() < file_bytes_max && std::feof(file.get()) == 0) {
        const std::size_t count = std::fread(block.data(), 1, block.size(), file.get());
        if (std::ferror(file.get()) != 0) return describe_failure("read", path, last_error());
        bytes.append(block.data(), count);
    }
    content = std::move(bytes);
    return std::nullopt;
}

Failure append_file(const std::string& path, std::size_t size, std::string_view content) {
    File file = open_file(path, size == 0 ? OpenMode::create : OpenMode::append);
    if (!file) return describe_failure("write", path, last_error());
    errno = 0;
    const bool is_written =
        content.empty() || std::fwrite(content.data(), 1, content.size(), file.get()) == content.size();
    if (is_written && std::fflush(file.get()) == 0 && sync_file(file.get())) {
        if (size == 0) sync_parent(path);
        return std::nullopt;
    }

    // Without the undo, a full disk would collect one torn file per attempt. Closing comes first, because it can write.
    const std::error_code error = errno != 0 ? last_error() : std::make_error_code(std::errc::io_error);
    file.reset();
    std::error_code ignored;
    if (size == 0) {
        fs::remove(to_path(path), ignored);
    } else {
        fs::resize_file(to_path(path), size, ignored);
    }
    return describe_failure("write", path, error);
}

Failure rename_file(const std::string& from, const std::string& to) {
    std::error_code error;
    fs::rename(to_path(from), to_path(to), error);
    if (!error) sync_parent(to);
    return describe_failure("replace", to, error);
}

Failure remove_file(const std::string& path) {
    std::error_code error;
    fs::remove(to_path(path), error);
    return describe_failure("delete", path, error);
}

}  // namespace galoo::detail
