#nullable enable

using System.IO;
using System.Linq;
using UnityEngine;

namespace Galoo
{
    /// <summary>Opens a <see cref="GameClient"/> that follows the lifecycle of a Unity application.</summary>
    public static class GalooUnity
    {
        /// <summary>Opens a client that pauses, resumes and closes by itself. Call it on the main thread.</summary>
        /// <remarks>It sets the directory, build, platform and logging in the options, unless they are set.</remarks>
        /// <exception cref="GalooException">An option is invalid, or the directory is unusable.</exception>
        public static GameClient Open(GameClientOptions options)
        {
            options.Directory ??= DefaultDirectory(options.Game);
            options.Build ??= Application.version;
            options.Platform ??= NameOf(Application.platform);
            options.OnError ??= error => Debug.LogWarning(error.ToString());
            // Other platforms keep the default transport, with which the client works off the main thread.
            if (Application.platform == RuntimePlatform.WebGLPlayer)
            {
                options.Transport ??= new UnityWebRequestTransport();
#if UNITY_WEBGL && !UNITY_EDITOR
                options.OnFilesChanged ??= () => GalooSyncFiles();
#endif
            }

            var client = GameClient.Open(options);
            var host = new GameObject("Galoo") { hideFlags = HideFlags.HideInHierarchy };
            Object.DontDestroyOnLoad(host);
            host.AddComponent<GalooLifecycle>().Client = client;
            return client;
        }

        private static string DefaultDirectory(string game)
        {
            var own = Path.Combine(Application.persistentDataPath, "galoo", game);
            if (Application.platform != RuntimePlatform.WebGLPlayer) return own;

            // In WebGL, the last part of the path is a hash of the page's URL, which many hosts change with each
            // upload. Its parent is stored too, and is the same for the whole origin.
            var root = Path.GetDirectoryName(Application.persistentDataPath)!;
            var stable = Path.Combine(root, "galoo", game);
            try
            {
                if (Directory.Exists(stable)) return stable;
                // The first start takes over the directory of one URL. An opt-out under any URL takes precedence.
                var earlier = Directory.GetDirectories(root)
                    .Select(hashed => Path.Combine(hashed, "galoo", game))
                    .Where(Directory.Exists)
                    .OrderByDescending(path => File.Exists(Path.Combine(path, "opted-out")))
                    .ThenByDescending(Directory.GetLastWriteTimeUtc)
                    .FirstOrDefault();
                Directory.CreateDirectory(Path.Combine(root, "galoo"));
                if (earlier != null) Directory.Move(earlier, stable);
                return stable;
            }
            catch (IOException)
            {
                return own;
            }
        }

        private static string NameOf(RuntimePlatform platform) => platform switch
        {
            RuntimePlatform.WindowsPlayer or RuntimePlatform.WindowsEditor => "windows",
            RuntimePlatform.OSXPlayer or RuntimePlatform.OSXEditor => "macos",
            RuntimePlatform.LinuxPlayer or RuntimePlatform.LinuxEditor => "linux",
            RuntimePlatform.IPhonePlayer => "ios",
            RuntimePlatform.WebGLPlayer => "web",
            _ => platform.ToString().ToLowerInvariant(),
        };

#if UNITY_WEBGL && !UNITY_EDITOR
        [System.Runtime.InteropServices.DllImport("__Internal")]
        private static extern void GalooSyncFiles();
#endif
    }
}
